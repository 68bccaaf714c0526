# For directories.txt.

# directory_server KIND WORDS…: slapd, samba or glewlwyd, in a folder of that name.
directory_server() { "$HERE/../../../tools/acceptance/directory/$1.sh" "$@"; }

# as_person WORDS…: scpctl, with the last login of person_logs_in.
as_person() { SCP_CONFIG=person.toml scpctl "$@"; }
person_logs_in() { as_person login --node 10.77.0.11 --ca ca.pem --user "$1" --password-file "${2:-slapd/password.txt}"; }

# at_console PATH OPTION…: like a browser.
at_console() { curl -sS --cacert ca.pem -b console.jar -c console.jar "https://10.77.0.11:8443$1" "${@:2}"; }

# oidc_callback USER: logs in at glewlwyd, and prints the path of the callback.
oidc_callback() {
    directory_server glewlwyd authorize "$1" "$(at_console '/login/start?directory=sso' -w '%{redirect_url}')" | grep -o '/login/callback.*'
}

# approved_code: approves the login whose link is in the file `prompt`, and prints its code.
approved_code() {
    eventually grep paste prompt
    at_console /v1/session/approve -H "X-CSRF-Token: $(at_console /v1/session | cut -d'"' -f4)" \
        --json "{\"challenge\":\"$(grep -oE '[0-9a-f]{64}' prompt)\"}" | cut -d'"' -f4
}
browser_login() { as_person login --browser --node 10.77.0.11 --ca ca.pem; }
