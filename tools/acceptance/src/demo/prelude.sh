# The start of every steps.sh: a step fails at the first command that fails, and names that command.

set -Eeuo pipefail
shopt -s inherit_errexit
trap 'echo "${BASH_SOURCE##*/}:$LINENO: $BASH_COMMAND" >&2' ERR

REPOSITORY=$(dirname "$0")/../../../../..

json() { scpctl "$@" --output json; }
by() { SCP_CONFIG=$1.toml scpctl "${@:2}"; }

# eventually COMMAND…: repeats it for $PATIENCE_S seconds at most, and prints its last output.
eventually() {
    local end=$((SECONDS + PATIENCE_S)) output
    until output=$("$@" 2>"errors.$$"); do
        ((SECONDS < end)) || { cat "errors.$$" >&2 && return 1; }
        sleep 1
    done
    echo "$output"
}
