#!/bin/bash
# An OpenID provider. Issuer: https://ADDRESS:4593/api/oidc. Client: cloud. `start` also takes the redirect URIs. See common.sh.
. "$(dirname "$0")/common.sh"

# call USER METHOD PATH JSON
call() { curl -sS --fail-with-body --noproxy '*' --cacert ca.pem -b "$1.jar" -c "$1.jar" -X "$2" "$(cat url)/api/$3" --json "$4"; }

configure() {
    cat <<END
port=4593
bind_address="$1"
external_url="$(cat url)"
login_url="login.html"
api_prefix="api"
log_mode="console"
log_level="INFO"
cookie_secure=1
session_key="GLEWLWYD2_SESSION_ID"
admin_scope="g_admin"
profile_scope="g_profile"
user_module_path="/usr/lib/glewlwyd/user"
user_middleware_module_path="$PWD/empty"
client_module_path="/usr/lib/glewlwyd/client"
user_auth_scheme_module_path="/usr/lib/glewlwyd/scheme"
plugin_module_path="/usr/lib/glewlwyd/plugin"
use_secure_connection=true
secure_connection_key_file="$PWD/server.key"
secure_connection_pem_file="$PWD/server.pem"
hash_algorithm="SHA512"
database={type="sqlite3"; path="$PWD/database";};
END
}

quoted() { printf '"%s"' "$(sed -z 's/\n/\\n/g')"; }

plugin() {
    cat <<END
{"module":"oidc","name":"oidc","display_name":"oidc","parameters":{"iss":"$(cat url)/api/oidc","jwt-type":"rsa","jwt-key-size":"256",
"key":$(quoted <token.key),"cert":$(openssl pkey -pubout -in token.key | quoted),"jwks-show":true,
"access-token-duration":3600,"refresh-token-duration":86400,"code-duration":600,"refresh-token-rolling":true,"allow-non-oidc":false,
"auth-type-code-enabled":true,"auth-type-token-enabled":false,"auth-type-id-token-enabled":true,"auth-type-none-enabled":false,
"auth-type-password-enabled":false,"auth-type-client-enabled":false,"auth-type-refresh-enabled":true,"pkce-allowed":true,
"subject-type":"public","name-claim":"mandatory","email-claim":"mandatory","allowed-scope":["openid"],
"claims":[{"name":"groups","user-property":"groups","type":"string","mandatory":true}]}}
END
}

# person USER NAME MAIL GROUPS
person() {
    call admin POST user/ "{\"username\":\"$1\",\"name\":\"$2\",\"email\":\"$3\",\"groups\":[$4],\"password\":\"$PASSWORD\",
        \"scope\":[\"openid\",\"g_profile\"],\"enabled\":true}"
}

start() {
    credentials "$1" && mkdir empty && echo "https://$1:4593" >url && configure "$1" >glewlwyd.conf
    openssl genrsa -out token.key 2048
    sqlite3 -cmd 'PRAGMA synchronous=OFF' database </usr/share/dbconfig-common/data/glewlwyd/install/sqlite3
    sqlite3 database "UPDATE g_user_module_instance SET gumi_parameters = json_set(gumi_parameters,
        '$.\"data-format\".groups', json('{\"multiple\":true,\"read\":true,\"write\":true}'))"
    serve "$1" 4593 glewlwyd --config-file glewlwyd.conf
    call admin POST auth/ '{"username":"admin","password":"password"}'
    call admin POST mod/plugin/ "$(plugin)"
    call admin POST client/ "{\"client_id\":\"cloud\",\"confidential\":true,\"password\":\"$SERVICE\",\"redirect_uri\":$(jq -cn '$ARGS.positional' --args "${@:2}"),
        \"authorization_type\":[\"code\",\"refresh_token\"],\"token_endpoint_auth_method\":[\"client_secret_basic\"],\"scope\":[],\"enabled\":true}"
    person joao 'João Simões' joão.simões@town.example '"it","clerks"'
    person maria 'Maria Costa' maria@town.example '"clerks"'
    person rui 'Rui Alves' rui@town.example ''
}

# authorize USER URL: logs in at an authorization URL, and prints where the provider sends the browser.
authorize() {
    call "$1" POST auth/ "{\"username\":\"$1\",\"password\":\"$PASSWORD\"}"
    call "$1" PUT auth/grant/cloud '{"scope":"openid"}'
    curl -fsS --noproxy '*' --cacert ca.pem -b "$1.jar" -o /dev/null -w '%{redirect_url}' "$2&g_continue"
}

disable() { call admin PUT "user/$1" '{"enabled":false}'; }

"${@:2}"
