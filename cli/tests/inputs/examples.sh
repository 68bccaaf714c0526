# For examples.txt.

PAGES=$HERE/../../../docs/operating

# blocks PAGE…: the commands of their `sh` blocks, each after its page and the line at which its block starts.
blocks() {
    (cd "$PAGES" && awk '/^ *```/ { start = $1 == "```sh" ? FNR : 0; next } start && NF && $1 !~ /^#/ { print FILENAME ":" start, $0 }' "$@")
}

# find_block PAGE TEXT: prints the place of the page's first block with that text, and records it as covered.
find_block() {
    blocks "$1.md" | grep -F -m1 -- "$2" | cut -d' ' -f1 | tee -a covered | grep . || { echo "$1.md has no example with: $2" >&2 && false; }
}

# example PAGE TEXT [OLD NEW]…: runs that block's commands until one fails. OLD is replaced by NEW: an address, a size, a password.
example() {
    local place commands command
    place=$(find_block "$1" "$2") || return
    commands=$(blocks "$1.md" | grep "^$place " | cut -d' ' -f2-)
    shift 2
    while (($#)); do
        [[ $commands == *"$1"* ]] || { echo "$place does not contain: $1" >&2 && return 1; }
        commands=${commands//"$1"/"$2"} && shift 2
    done
    while read -r command; do
        echo "\$ $command" >&2
        case $command in
            *--follow*) timeout 3 bash -c "$command" </dev/null; [ $? = 124 ] ;;
            *) eval "$command" </dev/null ;;
        esac || return
    done <<<"$commands"
}

# not_run PAGE TEXT…: exempts those blocks.
not_run() { local text; for text in "${@:2}"; do find_block "$1" "$text" >/dev/null || return; done; }

# uncovered: the blocks that are neither run nor exempt.
uncovered() { blocks $(cd "$PAGES" && echo *.md) | awk 'NR == FNR { covered[$1]; next } !($1 in covered)' covered -; }

# purge KIND NAME…: so that the next page can use the names again.
purge() { scpctl "$1" delete "${@:2}" --purge --yes --wait; }

# small_flavor NAME MEMORY DISK: replaces a built-in flavor.
small_flavor() { scpctl flavor delete "$1" && scpctl flavor create "$1" --vcpus 1 --memory "$2" --disk "$3"; }

# market_zip VERSION FILE
market_zip() { market_package "$1" && mkdir -p market/data/documents && (cd market && python3 -m zipfile --create "../$2" ./*); }

# as_owner VERB DATABASE WORDS…: `scpctl db`, with a new password in place of the one that a user would type.
as_owner() { PGPASSWORD=$(scpctl db user password "$2" "$2" --wait | password) scpctl db "$@"; }
