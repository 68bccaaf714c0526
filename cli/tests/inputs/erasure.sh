# For erasure.txt.

# What `write_disk 2 126` puts on a volume.
TILDES=$(printf '~%.0s' {1..512})

# by USER WORDS…: scpctl with that user's login.
by() { SCP_CONFIG=$1.toml scpctl "${@:2}"; }
add_person() {
    scpctl user create "$1" --password-file passwords/good.txt >/dev/null && log_person_in "$1"
}
log_person_in() { by "$1" login --node 10.77.0.11 --user "$1" --ca city.pem --password-file passwords/good.txt; }
newest_request() { scpctl approval list --output json | grep -oP '"number": \K\d+' | tail -n 1; }

# places TEXT: the directories of this server's platform in which a file has that text.
places() { grep -rlF -- "$1" /var/lib/scp /run/scp --exclude-dir=sandboxes -D skip 2>/dev/null | cut -d/ -f1-5 | sort -u; }
is_absent() { [ -z "$(places "$1" | tee /dev/stderr)" ]; }

in_repository() { restic --no-cache --no-lock --repo "$1/scp-backups" --password-file passwords/good.txt "${@:2}"; }

# blobs_in FOLDER: writes the ids of the repository's data blocks to the file blobs, also of those that no backup refers to.
blobs_in() { in_repository "$1" list blobs >all-blobs && awk '$1 == "data" { print $2 }' all-blobs >blobs; }

# in_folder FOLDER TEXT: whether any of those blocks has that text.
in_folder() {
    local blob
    blobs_in "$1" && [ -s blobs ] || return 2
    for blob in $(cat blobs); do in_repository "$1" cat blob "$blob"; done | grep -cF -- "$2" >/dev/null
}
