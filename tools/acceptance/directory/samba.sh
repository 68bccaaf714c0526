#!/bin/bash
# A Samba domain controller's LDAP service on ports 389 and 636. Base: dc=town,dc=example. Service account: cloud@town.example.
# See common.sh.
. "$(dirname "$0")/common.sh"

tool() { samba-tool "$@" --configfile "$PWD/etc/smb.conf" >>log 2>&1 || { tail log >&2 && exit 1; }; }

provision() {
    credentials "$1" && mkdir -p etc run && touch etc/smb.conf
    local option options=()
    for option in "interfaces=$1" 'bind interfaces only=yes' 'server services=ldap' "pid directory=$PWD/run" \
        "ncalrpc dir=$PWD/run/rpc" "log file=$PWD/samba.log" "tls keyfile=$PWD/server.key" "tls certfile=$PWD/server.pem" \
        "tls cafile=$PWD/ca.pem" 'vfs objects=dfs_samba4 acl_xattr xattr_tdb' "xattr_tdb:file=$PWD/xattr.tdb"; do
        options+=("--option=$option")
    done
    tool domain provision --targetdir "$PWD" --realm TOWN.EXAMPLE --domain TOWN --host-name dc1 --host-ip "$1" \
        --dns-backend NONE --adminpass "$SERVICE" "${options[@]}"
    tool domain passwordsettings set --account-lockout-threshold 4 --reset-account-lockout-after 15
    tool user create cloud "$SERVICE"
    tool user create joao "$PASSWORD" --given-name João --surname Simões --mail-address joao@town.example
    tool user rename joao --upn joão.simões@town.example
    tool user create maria "$PASSWORD" --given-name Maria --surname Costa --mail-address maria@town.example
    tool user create rui "$PASSWORD"
    tool group add it
    tool group add clerks
    tool group addmembers it joao
    tool group addmembers clerks it,maria
}

start() {
    [ -d private ] || provision "$1"
    serve "$1" 636 samba --foreground --no-process-group --debug-stdout --model single --configfile "$PWD/etc/smb.conf"
}

disable() { tool user disable "$1"; }
enable() { tool user enable "$1"; }
set_password() { tool user setpassword "$1" --newpassword="$(cat "$2")" "${@:3}"; }

"${@:2}"
