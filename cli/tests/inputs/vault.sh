# For vault.txt. n1 is the city agueda, n3 its successor, and n2 with n4 is valladolid, whose vault is on n4.
#
# Release 0.3 wrote files/backups-0.3.tar.zst. Its city agueda had the project library, with the volume deeds (deeds.raw) and the
# unwritten volume blank. `folder` is from `backup schedule deeds`, and `vaults` from `backup vault add valladolid --keep 3650d`.
# The passphrase and the recovery code in the archive open nothing else.

in_partner() { SCP_CONFIG=none.toml on n2 scpctl "$@"; }

# sign_treaty NAME: with valladolid, in the files NAME.txt and NAME.signed.txt.
sign_treaty() {
    scpctl federate invite valladolid --allow status,backups --data personal --until 2099-12-31 --controller 'Town hall' --file "$1.txt" &&
        in_partner federate accept "$1.txt" --yes --controller Ayuntamiento && scpctl federate accept "$1.signed.txt" --yes
} >/dev/null

# stored_pieces: the digests and names of the files in the vault.
stored_pieces() { on n4 find /var/lib/scp/vaults -type f \( -path '*/pieces/*' -o -path '*/data/*' -o -path '*/snapshots/*' \) -exec sha256sum {} + | sort; }
# all_stay FILE: whether the vault still has the files in that list, unchanged.
all_stay() { [ -s "$1" ] && [ -z "$(stored_pieces | comm -13 - "$1")" ]; }
partner_has() { on n2 anywhere "$1" || on n4 anywhere "$1"; }

# largest_piece: the file with the most data.
largest_piece() { find /var/lib/scp/vaults -type f -printf '%s %p\n' | sort -n | tail -n 1 | cut -d' ' -f2; }
# flip FILE: inverts one bit. With `resum`, the file gets a checksum that fits, as from a partner who changes it on purpose.
flip() {
    python3 -c 'import hashlib, sys
data = bytearray(open(sys.argv[1], "rb").read())
data[100] ^= 1
open(sys.argv[1], "wb").write(data[:-32] + hashlib.sha256(data[:-32]).digest() if sys.argv[2:] else data)' "$@"
}

# vault_field PATH…: a value of the first vault.
vault_field() {
    scpctl backup vault list --output json | python3 -c 'import functools, json, sys
print(functools.reduce(dict.get, sys.argv[1:], json.load(sys.stdin)["vaults"][0]))' "$@"
}

# succeed NAME OPTIONS…: restores agueda's state on this server, and gives it the vault of the lost city.
succeed() {
    in_partner backup vault export agueda "$1.backup" "${@:2}" && in_partner federate leave agueda --yes && hurry_backups && boot &&
        scpctl init --from-backup "$1.backup" --recovery-code-file code.txt --original-is-lost && sign_treaty "$1" &&
        in_partner backup vault host agueda --quota 1GiB
}
