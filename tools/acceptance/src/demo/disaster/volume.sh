# For `demo disaster` and `bench backup`: runs volume.py on a volume. The city needs an external network.

VOLUME_PY=$REPOSITORY/tools/acceptance/src/demo/disaster/volume.py

anchor() { cut -d' ' -f1 "../$1/anchor"; }

# volume_files NAME: the socket of its head and the files of its replicas, once they are all in sync.
volume_files() {
    local volume id server
    volume=$(json volume show "$1" | jq -e 'select(.written_on and ([.replicas[] | select(.in_sync and .up)] | length) == .wanted_replicas)') &&
        id=$(jq -r .id <<<"$volume") && ls "/proc/$(anchor "$(jq -r .written_on.name <<<"$volume")")/root/run/scp/volumes/$id/guest.sock" || return
    for server in $(jq -r '.replicas[].node.name' <<<"$volume"); do
        (shopt -s nullglob && find /dev/null "/proc/$(anchor "$server")"/root/var/lib/scp/{volumes/"$id"/*,disks/*/mount/copies/"$id"-*} -name disk.raw -type f) |
            grep . || return
    done
}
is_served() { local files && files=$(volume_files "$1") && timeout 10 qemu-io -f raw -c 'read 0 4k' "nbd+unix:///disk?socket=${files%%$'\n'*}" >/dev/null && echo "$files"; }
has_no_head() { json volume show "$1" | jq -e '.written_on == null'; }

# in_volume ACTION NAME DATA_MIB. An export gives the volume a head without an emulated guest; iSCSI itself would sync each write.
in_volume() {
    local files
    eventually scpctl volume export-iscsi "$2" --allow 10.77.0.250/32 --wait >/dev/null
    files=($(eventually is_served "$2"))
    python3 "$VOLUME_PY" "$1" "${files[0]}" "$3" "${files[@]:1}"
    scpctl --quiet iscsi-export delete "$2" >/dev/null
    eventually has_no_head "$2" >/dev/null
}
