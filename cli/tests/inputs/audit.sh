# For audit.txt.
AUDIT=/var/lib/scp/audit

plain_boot() { start_scpd --listen "10.77.0.1${HOSTNAME#n}"; }
stop_scpd() { kill "$(cat "$HOME/scpd.pid")" && flock /var/lib/scp/lock true && eventually eval '! answers'; }

# cut_entry TEXT: removes the first entry with that text from the newest audit file. All other frames stay valid.
cut_entry() {
    local file at start=0 end=0
    file=$(ls $AUDIT/*.log | tail -1) && at=$(grep -abo -m1 -- "$1" "$file" | head -1 | cut -d: -f1) && [ -n "$at" ] || return
    while ((end <= at)); do start=$end && end=$((start + 10 + $(od -An -tu4 -j $((start + 2)) -N4 "$file"))); done
    { head -c "$start" "$file" && tail -c "+$((end + 1))" "$file"; } >shorter && cat shorter >"$file"
}

# refetch_audit: what the manual does about changed files.
refetch_audit() { stop_scpd && mv $AUDIT "$AUDIT-changed-$RANDOM" && plain_boot; }
