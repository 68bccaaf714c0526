# For alerts.txt and outbound.txt. The relay of outbound.py writes each mail as one line of mail-to-ADDRESS.

# mailed TEXT USER: waits for a mail to USER@town.example, and prints it.
mailed() { eventually grep -- "$1" "mail-to-$2@town.example" && grep -- "$1" "mail-to-$2@town.example"; }

# has_mails COUNT USER: prints that user's mails, and checks their number.
has_mails() { touch "mail-to-$2@town.example" && cat "mail-to-$2@town.example" && [ "$(wc -l <"mail-to-$2@town.example")" = "$1" ]; }

# add_member USER PROJECT: as_member then runs scpctl as that user.
add_member() {
    scpctl user create "$1" --password-file passwords/good.txt && scpctl user grant "$1" --role member --in "$2" && scpctl context show --ca >ca.pem &&
        as_member "$1" login --node 10.77.0.11 --ca ca.pem --user "$1" --password-file passwords/good.txt
} >/dev/null
as_member() { SCP_CONFIG=$1.toml scpctl "${@:2}"; }

# push_breakable NAME OPTION…: a site that answers 500 while it has the file `broken`.
push_breakable() {
    mkdir -p "$1" && echo '<?php file_exists("broken") && http_response_code(500); echo "open";' >"$1/index.php" && scpctl app push "$@"
}
