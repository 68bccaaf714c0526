# For encryption.txt, encrypted-images.txt and encryption-city.txt.

recovery_code() { awk '$1 == "recovery" && $2 == "code" { print $3 }'; }
encryption() { scpctl encryption show --output json; }
has_threshold() { encryption | grep "\"threshold\": $1"; }
unlocked() { [ "$(encryption | grep -c '"unlocked": true')" = "$1" ]; }
has_one_share() { [ "$(ls /var/lib/scp/identity/shares | wc -l)" = 1 ]; }
lacks_share() { has_one_share && [ ! -e "/var/lib/scp/identity/shares/$1" ]; }
overwrite_share() { cat "$1" >"$(echo /var/lib/scp/identity/shares/*)"; }
in_replicas() { grep -rqF "$1" /var/lib/scp/volumes; }
has_project_key() { shows 'create encryption key' audit list --nodes; }

# on_disk DATABASE TEXT: whether the member's disk on this server has that text.
on_disk() { sync -f "$(mounted "$1")" && tar --sparse -cf - "$(stored "$1")"/*/disk.img 2>/dev/null | grep -qaF "$2"; }
lacks() { ! on_disk "$@"; }
is_encrypted() { scpctl db show "$1" --output json | grep '"encryption": "encrypted"'; }

# unencrypted_database DATABASE MEMBERS
unencrypted_database() {
    scpctl db create "$1" --engine "$(engine "$1")" --members "$2" --memory 512M --storage 1G --unencrypted --wait | password >"$1.password"
    id_of "$1"
}
add_citizen() { sql "$1" "CREATE TABLE IF NOT EXISTS t (name text); INSERT INTO t VALUES ('$2')"; }

# anywhere TEXT: whether a file of this server's platform has that text.
anywhere() { grep -rqF "$1" /var/lib/scp; }
nowhere() { ! anywhere "$@"; }
# in_encrypted_images TEXT: whether a private image on this server has that text, or a removed one that is not overwritten yet.
in_encrypted_images() { grep -rqsF "$1" /run/scp/encrypted; }
in_no_image() { nowhere "$1" && ! in_encrypted_images "$1"; }
# Ends scpd, and does to the encrypted images and their readers what a reboot does.
lock_images() {
    kill_scpd /var/lib/scp
    for it in $(virsh list --name); do virsh destroy "$it"; done
    for it in /run/scp/volumes/*/{head,copy}.pid; do signal KILL "$it"; done 2>/dev/null
    for it in /run/scp/encrypted/*; do eventually umount "$it" || return; done
    rm -r /run/scp/encrypted /run/scp/volumes/*-*
}
exports() { rm -f exported.raw && scpctl volume export "$1" exported.raw && cmp exported.raw "$2"; }

# stored_data VOLUME: a digest of the first MiB of this server's replica, whose data starts at 65 MiB.
stored_data() { dd if="$(echo "/var/lib/scp/volumes/$(volume_id "$1")"/*/disk.raw)" bs=1M skip=65 count=1 status=none | sha256sum; }

# Has an scpd that starts afterwards leave restic's last password in folder.key.
note_folder_key() {
    mkdir -p bin && printf '#!/bin/sh\nprintf %%s "$RESTIC_PASSWORD" >%s/key.$$ && mv %s/key.$$ %s/folder.key\nexec %s "$@"\n' "$PWD"{,,} "$(command -v restic)" >bin/restic
    chmod +x bin/restic && PATH=$PWD/bin:$PATH
}

# Has an scpd that starts afterwards run restic at normal priority. At the lowest, a backup takes minutes on a busy machine.
hurry_backups() { mkdir -p bin && printf '#!/bin/sh\nshift 2\nexec "$@"\n' >bin/nice && chmod +x bin/nice && PATH=$PWD/bin:$PATH; }

# dump_state DATA_DIR COMMAND…: restarts scpd with that command. It then writes its state, which is copied to state.bin.
dump_state() {
    kill_scpd "$1" && rm -f "$1"/backups/*.backup && "${@:2}" && eventually compgen -G "$1/backups/*.backup"
    cp "$1"/backups/*.backup state.bin
}

# state_gives_password: whether any 32 bytes of state.bin are the secret of the platform's password for the database my.
state_gives_password() {
    python3 -c 'import hashlib, sys
state, password = open("state.bin", "rb").read(), open("internal.password").read().strip()
sys.exit(all(hashlib.sha256(b"admin" + state[at:at + 32]).hexdigest() != password for at in range(len(state))))'
}

# A second city on this server, without a context.
older() { start_scpd --listen 10.77.0.11 --data-dir ~/older; }
as_root() { SCP_CONFIG=none.toml scpctl "$@"; }
