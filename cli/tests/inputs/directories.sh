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

# A site that prints what it learns about its visitor.
register_site() {
    mkdir -p register &&
        echo '<?php printf("user %s id %s.", $_SERVER["REMOTE_USER"], $_SERVER["HTTP_X_FORWARDED_USER_ID"]);' > register/index.php
}

# at_register BROWSER OPTION…: opens that site, with a forged id. at_staff_login posts its login form.
staff_browser() { visit -L -b "$1.cookies" -c "$1.cookies" -H 'X-Forwarded-User-Id: forged' "${@:2}"; }
at_register() { staff_browser "$1" https://register.apps.internal/ "${@:2}"; }
at_staff_login() { staff_browser "$1" "$(at_register "$1" -o /dev/null -w '%{url_effective}')" "${@:2}"; }

# staff_logs_in BROWSER USER [PASSWORD_FILE]
staff_logs_in() { at_staff_login "$1" --data-urlencode "user=$2" --data-urlencode "password=$(cat "${3:-slapd/password.txt}")"; }

# staff_gives_code BROWSER USER CODE [NEW_SECRET]
staff_gives_code() {
    at_staff_login "$1" --data-urlencode "user=$2" --data-urlencode "password=$(cat slapd/password.txt)" -d "code=$3&secret=${4:-}"
}

# staff_logs_in_with_oidc BROWSER USER
staff_logs_in_with_oidc() {
    local login && login=$(at_staff_login "$1" -d provider=sso --no-location -o /dev/null -w '%{redirect_url}') &&
        staff_browser "$1" "$(directory_server glewlwyd authorize "$2" "$login")"
}

# school_directory WORDS…: a second OpenLDAP, whose people are namesakes of the first one's.
school_directory() { "$HERE/../../../tools/acceptance/directory/slapd.sh" school "$@"; }
