# The steps of the operations demo. `steps.sh STEP` runs in a directory that all machines see.

PATIENCE_S=300
. "$(dirname "$0")/../prelude.sh"
export SCP_PROJECT=default

# prepare_cut, await_cut, sent_bytes
. "$REPOSITORY/cli/tests/inputs/operations.sh"

# In every row of the dump.
MARKER=operations-demo-row

sql() { PGPASSWORD=$(cat ledger.password) scpctl db connect ledger --user ledger -- -qAt -F ' ' -c "$1"; }
is_whole() { json db show ledger | jq -e '.ready and ([.members[] | select(.confirmed and .phase == "following")] | length == 2)'; }

# prepare MIB: the database has space for the rows and the WAL of two attempts.
prepare() {
    head -c 18 /dev/urandom | base64 >password
    scpctl user create ana --city admin --password-file password
    scpctl context show --ca >ca.pem
    json db create ledger --engine postgres --storage "$((4096 + 6 * $1))MiB" --wait | jq -er .password >ledger.password
    write_dump "$1" >ledger.checksum
    cp "$REPOSITORY/tools/acceptance/src/guest/foreign.ovf" registry.ovf
    qemu-img convert -O vmdk -o subformat=streamOptimized guest.qcow2 registry-disk1.vmdk
    tar --format=ustar -cf registry.ova registry.ovf registry-disk1.vmdk
    # scpctl waits for a file that may still be growing.
    touch -d '1 minute ago' ledger.sql registry.ova
    eventually is_whole
    inventory >inventory.before
}

# write_dump MIB: random rows of about 1 KiB. Prints their number and their checksum.
write_dump() {
    python3 - "$1" "$MARKER" <<'END'
import base64, hashlib, random, sys

rows, marker, checksum = int(sys.argv[1]) * 1024, sys.argv[2].encode(), 0
with open("ledger.sql", "wb") as dump:
    dump.write(b"--\n-- PostgreSQL database dump\n--\n\nCREATE TABLE public.entries (n integer, line text);\n")
    dump.write(b"COPY public.entries (n, line) FROM stdin;\n")
    for n in range(rows):
        row = b"%d\t%s%s" % (n, marker, base64.b64encode(random.randbytes(750)))
        checksum += int(hashlib.md5(row).hexdigest()[:7], 16)
        dump.write(row + b"\n")
    dump.write(b"\\.\n\n--\n-- PostgreSQL database dump complete\n--\n")
print(rows, checksum)
END
}

# On the client's machine.
log_in() { scpctl login --node 10.77.0.12 --user ana --ca ca.pem --password-file password; }
abandon_dump_import() { PGPASSWORD=$(cat ledger.password) abandon dump_import ledger.sql db import ledger; }
abandon_vm_import() { abandon vm_import registry.ova vm import --disk-bus virtio --nic-model virtio --wait; }

# abandon KIND FILE WORDS…: cuts the upload of `scpctl WORDS… FILE` once, and kills that client as soon as its operation exists.
# Prints the operation, with the bytes of the file and those that were sent.
abandon() {
    prepare_cut "$2" 10.77.0.0/24
    scpctl "${@:3}" "$2" >&2 &
    local client=$! operation='' is_alive=true
    trap "kill -9 $client 2>/dev/null || true" EXIT
    await_cut "$client"
    while [ -z "$operation" ]; do
        $is_alive || { echo "the client has ended without an operation of kind $1" >&2 && return 1; }
        sleep 0.2
        kill -0 "$client" 2>/dev/null || is_alive=false
        operation=$(json operation list | jq -c --arg kind "$1" 'first(.[] | select(.kind == $kind))')
    done
    jq --argjson size "$(stat -c %s "$2")" --argjson sent "$(sent_bytes)" '. + {file_bytes: $size, sent_bytes: $sent}' <<<"$operation"
}

check_dump_import() {
    eventually sql "SELECT count(*), sum(('x' || left(md5(n || chr(9) || line), 7))::bit(28)::int) FROM public.entries" |
        diff ledger.checksum - >&2
}
has_booted() { scpctl vm log registry | grep -a 'scp-guest: address'; }
check_vm_import() { eventually has_booted; }

# A line for each object and file that an import could leave, except the imported database and VM.
inventory() {
    json volume list | jq -r '.[] | select(.name != "registry") | "volume \(.name)"'
    json image list | jq -r '.[] | "image \(.name)"'
    json operation list --running | jq -r '.[] | "running operation \(.kind) \(.id)"'
    json db show ledger | jq -r '.users[] | "database user \(.)"'
    eventually sql "SELECT 'database user ' || rolname FROM pg_roles"
    (unset SCP_PROJECT && json where) | jq -r '.holdings[] | select(.project or .kind == "image_copy") | "holding \(.kind) \(.name)"
        | select(test("^holding (database_\\w+ ledger|(vm|volume_copy) registry)$") | not)'
    # Files come and go during these searches. The search by size also finds an upload that is encrypted or compressed.
    for anchor in ../n?/anchor; do
        find "/proc/$(cut -d' ' -f1 "$anchor")"/root/{var/lib/scp/images,run/scp/encrypted} -type f -size +1M ! -name '*.disk' -printf '%P\n' 2>/dev/null || true
    done
    grep -rlF --devices=skip --exclude=disk.img --exclude=disk.raw "$MARKER" ../n?/var/lib/scp || true
}
leftovers() {
    inventory >inventory.after
    comm -13 <(sort -u inventory.before) <(sort -u inventory.after)
}

"$@"
