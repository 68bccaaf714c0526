# For encryption.txt and encryption-city.txt.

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
