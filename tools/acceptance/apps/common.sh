# What the scripts beside this file share. Each defines the phases `fetch`, `before` and `after`, and ends with `main "$@"`.
# `src/demo/app/third_party.rs` calls them, in a directory that this machine and all servers see:
#
#   fetch    on this machine, which reaches the registries; $SCPCTL is the program under test
#   before   on a server: push, install, log in, upload
#   after    on another server, once a server has been killed and its instance replaced
#   delete   on a server
#   set_up   outside the city, with a host name and an address: the web installer, if the script has this phase

set -euo pipefail
shopt -s inherit_errexit

NAME=$(basename "$0" .sh)
PASSWORD=correct-horse-battery-7
# The sticky cookie of the instance that has to answer; empty: any.
instance=

passed() { echo "$NAME: $* ($SECONDS s)"; }

fail() {
    echo "$NAME: FAILED: $*" >&2
    exit 1
}

on_exit() {
    if [ "$1" = 0 ] || [ "$phase" = fetch ]; then return; fi
    echo "$NAME: the last response began with:"
    head -c 1500 headers body 2>/dev/null || true
    if [ "$phase" = set_up ]; then return; fi
    printf '\n%s: its log ends with:\n' "$NAME"
    scpctl app logs "$NAME" | tail -n 40 || true
}

# Downloads Debian packages, and unpacks them into debian/. Options for apt-get may precede the names.
unpack_debs() {
    rm -rf debian ./*.deb
    apt-get -qq -o APT::Sandbox::User=root download "$@"
    for deb in ./*.deb; do dpkg -x "$deb" debian; done
    rm ./*.deb
}

# Two different pictures, large enough for thumbnails.
draw_pictures() {
    php -r 'foreach (["before", "after"] as $name) {
        $image = imagecreatetruecolor(400, 300);
        imagestring($image, 5, 20, 20, $name . bin2hex(random_bytes(8)), 0xffffff);
        imagepng($image, "$name.png");
    }'
}

# Reads where the application answers.
locate() {
    scpctl app show "$NAME" -o json >app.json
    scpctl app ca >ca.pem
    host=$(jq -er '.routes[0]' app.json)
    address=$(jq -er '.router_addresses[0]' app.json)
    url=$(jq -er '.url | rtrimstr("/")' app.json)
}

# send PATH|URL [CURL_OPTION]...: through the router, with the file `cookies`. Writes `headers` and `body`; prints the status.
send() {
    local target=$1
    shift
    if [[ $target == /* ]]; then target=$url$target; fi
    [[ $target == "$url"/* ]] || fail "the application links to $target, which is not below $url"
    touch cookies
    sed -i '/\tscp_route_/d' cookies
    : >headers >body
    curl --silent --show-error --globoff --max-time 120 --noproxy '*' --cacert ca.pem --connect-to "$host::$address:" \
        --cookie cookies --cookie-jar cookies ${instance:+--cookie "$instance"} \
        --dump-header headers --output body --write-out '%{http_code}' "$@" "$target"
}

# The router sets this cookie unless the request had that of the instance that answered.
new_sticky_cookie() { grep -oiP '^set-cookie: \Kscp_route_[^;]+' headers; }

# request STATUS PATH|URL [CURL_OPTION]...: fails unless the chosen instance answers with that status.
request() {
    local expected=$1 status
    shift
    status=$(send "$@") || fail "$1 got no response"
    [ "$status" = "$expected" ] || fail "$1 has status $status instead of $expected"
    if [ -n "$instance" ] && new_sticky_cookie >/dev/null; then fail "$1 did not stick to its instance"; fi
}

contains() { grep -qF -- "$1" body || fail "the response lacks: $1"; }

# The first match of a Perl expression in the response.
extract() { grep -oP -m 1 -- "$1" body | sed -n 1p || fail "the response has nothing like: $1"; }

# Sets `first` and `second` to the sticky cookies of the two instances, by requests for a path.
find_instances() {
    local deadline=$((SECONDS + 30)) cookie
    instance= first= second=
    while [ -z "$second" ]; do
        [ $SECONDS -lt $deadline ] || fail "the router does not reach two instances"
        if [[ $(send "$1" --max-time 10) == [23]* ]] && cookie=$(new_sticky_cookie) && [ "$cookie" != "$first" ]; then
            if [ -z "$first" ]; then first=$cookie; else second=$cookie; fi
        else
            sleep 0.1
        fi
    done
}

on_both() {
    local instance
    for instance in "$first" "$second"; do "$@"; done
}

# serves FILE PATH|URL
serves() {
    request 200 "$2"
    cmp -s "$1" body || fail "$2 differs from the uploaded $1"
}

# Deletes the application with its databases and shares.
delete() {
    locate
    local name deadline
    scpctl app delete "$NAME" --purge --yes
    for name in $(jq -r '.databases[].database.name' app.json); do scpctl db delete "$name" --purge --yes; done
    for name in $(jq -r '[.mounts[].share] | unique[]' app.json); do scpctl share delete "$name" --purge --yes; done
    scpctl app list -o json >list.json
    if grep -qF "\"$NAME\"" list.json; then fail "it is still listed"; fi
    deadline=$((SECONDS + 30))
    until [ "$(send / --max-time 10)" = 404 ]; do
        [ $SECONDS -lt $deadline ] || fail "the router still knows $host"
        sleep 0.2
    done
    passed "it is deleted, and the router has dropped its host name"
}

main() {
    phase=${1:-}
    [[ $phase =~ ^(fetch|before|after|delete|set_up)$ ]] || fail "usage: $0 fetch|before|after|delete, or $0 set_up HOST ADDRESS"
    rm -f headers body
    if [ "$phase" = before ]; then rm -f cookies; fi
    trap 'on_exit $? >&2' EXIT
    "$@"
}
