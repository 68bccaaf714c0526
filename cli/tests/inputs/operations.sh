# For operations.txt, and for `cargo xtask demo operations`.

# throttle RATE: limits what this server sends.
throttle() { tc qdisc replace dev eth0 root tbf rate "$1" burst 256k latency 20ms; }
unthrottle() { tc qdisc delete dev eth0 root; }

# prepare_cut FILE SERVERS: counts what this machine sends to the API of these servers, and resets connections after half of the file.
prepare_cut() {
    nft "add table inet upload; add chain inet upload out { type filter hook output priority 0; }
         add rule inet upload out ip daddr $2 tcp dport 8443 counter
         add rule inet upload out ip daddr $2 tcp dport 8443 quota over $(($(stat -c %s "$1") / 2)) bytes counter reject with tcp reset"
}

# await_cut PID: waits for that reset, and allows connections again. Fails if the client ends first.
await_cut() {
    until nft list table inet upload | grep 'packets [1-9].*reject' >/dev/null; do kill -0 "$1" && sleep 0.1 || return; done
    nft delete rule inet upload out handle 3
}

# sent_bytes: ends the count and prints it, with the headers of all packets.
sent_bytes() { nft list table inet upload | awk '/counter/ { print $NF }' && nft delete table inet upload; }

# cut_upload FILE NAME: uploads from n1 to n2, resets the connection halfway, and prints how much of the file was sent again.
cut_upload() {
    local size sent && size=$(stat -c %s "$1") && prepare_cut "$1" 10.77.0.12 || return
    THROUGH=10.77.0.12 with_token token scpctl image add "$1" --name "$2" --project default --wait &
    await_cut $! && wait $! && sent=$(sent_bytes) || return
    echo "resent $((sent * 100 / size - 100)) %" && ((sent * 100 / size <= 110))
}

# abandon_snapshot NAME: starts a snapshot of the volume data on this server, and kills its client during the copy.
abandon_snapshot() {
    scpctl volume snapshot data "$1" >/dev/null 2>&1 &
    eventually shows 'running: [1-9]' operation show "$1" && kill -9 $!
}

# has_contents IMAGE FILE
has_contents() { scpctl image show "$1" --output json | grep -F "$(sha256sum "$2" | cut -d' ' -f1)"; }
