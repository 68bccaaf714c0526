# For moves.txt. The clients run on n4.

# slow_member NAME: a VM whose /cgi-bin/slow takes a while, so that a request is open at nearly every instant.
slow_member() {
    cat >member.sh <<'GUEST'
#!/bin/sh
mkdir -p /www/cgi-bin && cd /www && printf '#!/bin/sh\nusleep 300000; echo; echo member' >cgi-bin/slow
chmod +x cgi-bin/slow && httpd -p 8080 -h /www
GUEST
    scpctl vm create "$1" --image guest --flavor a --user-data member.sh --wait
}

slow_query() { PGPASSWORD=$(cat pg.password) timeout --verbose 40 psql -qAt -c 'SELECT pg_sleep(0.3)' "host=$(cat pg.address) user=pg"; }
# slow_request [PORT]
slow_request() { curl -sS --max-time 40 "http://10.77.0.11:${1:-20080}/cgi-bin/slow" | grep member; }
lone_request() { slow_request 20081; }

# failures_during 'CLIENT…' COMMAND…: runs the command on n1, and prints the errors of two loops of each client, and their number.
failures_during() {
    local client status
    rm -f finished && : >failures
    for client in $1 $1; do
        until [ -e finished ]; do "$client" >/dev/null || echo "$client failed at $(date +%T)"; done >>failures 2>&1 &
    done
    sleep 1 && on n1 "${@:2}"
    status=$?
    sleep 2 && touch finished && wait
    cat failures && echo "failures: $(grep -c 'failed at' failures)." && return $status
}

drain_and_return() { eventually is_whole pg && scpctl node drain "$1" --yes --wait && sleep 2 && scpctl node uncordon "$1"; }
