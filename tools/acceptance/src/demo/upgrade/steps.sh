# The steps of the upgrade demo. `steps.sh STEP` runs in a directory that all machines see. All steps but `pack` run on a server.

PATIENCE_S=120
. "$(dirname "$0")/../prelude.sh"
. "$(dirname "$0")/packages.sh"

script() { printf '#!/bin/sh\n%s\n' "$2" | install -D /dev/stdin "$1"; }

# pack DIRECTORY: makes three versions of the programs in that directory, and a repository with the second.
pack() {
    local share=$PWD it
    mkdir packages && cd packages
    lay_out "$1" "$REPOSITORY"
    mkdir -p town-microcode/{etc,DEBIAN}
    echo /etc/town.conf >town-microcode/DEBIAN/conffiles
    for it in 1 2; do
        echo $it >town-microcode/etc/town.conf
        deb town-microcode $it && deb scpctl $it && deb scpd $it "Depends: scpctl (= $it)"
    done
    script scpd/usr/bin/scpd "mkdir $share/broken-since && exit 1; trap '' TERM; exec sleep infinity"
    for it in scpd/usr/libexec/scpd/upgrade scpctl/usr/bin/scpctl; do script $it 'exit 1'; done
    deb scpctl 3 && deb scpd 3 'Depends: scpctl (= 3)'
    script town-tool/DEBIAN/preinst "if mkdir /var/cut; then touch $share/power_cuts-\$(hostname); sleep infinity; fi"
    deb town-tool 1
    mkdir repository && mv ./*_2.deb repository && cd repository
    dpkg-scanpackages --hash sha256 . >Packages
    mkdir -m 700 ../keys
    export GNUPGHOME=$share/packages/keys
    gpg --quiet --batch --passphrase '' --quick-generate-key demo ed25519
    gpg --export >key.gpg
    printf '%s\n' "Date: $(date -Ru)" SHA256: " $(sha256sum Packages | cut -c-64) $(wc -c Packages)" | gpg --clearsign >InRelease
    gpgconf --kill gpg-agent
}

# set_up FLAGS DIRECTORY: installs version 1. The logs go to that directory.
set_up() {
    install_systemctl "$@"
    echo "deb [signed-by=$PWD/packages/repository/key.gpg] copy:$PWD/packages/repository ./" >/etc/apt/sources.list
    dpkg --install packages/{scpctl,scpd,town-microcode}_1.deb
    echo edited >/etc/town.conf
    eventually test -S /run/scp/scpd.sock
}

boot() {
    /usr/bin/systemctl start scpd
    [ ! -e /etc/systemd/system/multi-user.target.wants/scp-upgrade.service ] || /usr/bin/systemctl start scp-upgrade
}

# offer PACKAGE…: these replace root's files.
offer() {
    local it
    rm -f /var/lib/scp-upgrade/packages/*
    for it; do cp "packages/$it.deb" /var/lib/scp-upgrade/packages; done
}

# is_refused TEXT [FLAG]
is_refused() {
    local output
    if output=$(scpctl upgrade --yes "${@:2}" 2>&1) || [[ $output != *"nothing was installed"*"$1"* ]]; then
        echo "$output" >&2 && return 1
    fi
}

refusals() {
    local dir=/var/lib/scp-upgrade list=/etc/apt/sources.list.d/more.list
    mount -t tmpfs -o size=1M full $dir && is_refused 'MiB free' --offline
    umount --lazy $dir
    offer town-tool_1 && chown nobody $dir/packages/* && is_refused 'others than root' --offline
    offer
    scpctl upgrade --yes --offline 2>&1 | grep 'has no .deb file'
    mv /etc/apt/sources.list /srv && is_refused 'apt has no sources'
    mv /srv/sources.list /etc/apt
    mkdir /srv/unsigned && touch /srv/unsigned/Packages
    echo 'deb copy:/srv/unsigned ./' >$list && is_refused 'does not have a Release file'
    # Only the proxy can answer for this name.
    timeout 120 python3 -m http.server --bind 10.77.0.11 --directory /srv/unsigned 3128 &>proxy.log &
    eventually curl --silent --noproxy '*' http://10.77.0.11:3128
    scpctl proxy set http://10.77.0.11:3128
    echo 'deb http://mirror.town.example ./' >$list && is_refused "mirror.town.example ./ Release' does not have"
    grep 'GET http://mirror.town.example' proxy.log
    kill $! && rm $list && scpctl proxy remove
}

has() { [ "$(dpkg-query -W -f '${db:Status-Status} ${Version}' "$1")" = "installed $2" ]; }

runs_version_2() {
    local it
    for it in scpd scpctl town-microcode; do has $it 2; done
    grep -x edited /etc/town.conf
    [ "/proc/$(/usr/bin/systemctl show scpd)/exe" -ef /usr/bin/scpd ]
    /usr/bin/scpctl node show "$HOSTNAME" --output json | jq -e '.phase == "up"'
}

[[ $1 = pack || -e /etc/scp-test-server ]]
"$@"
