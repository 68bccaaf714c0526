# For logins.txt.

# totp [STEPS]: the code of the secret in the file `secret`, so many steps of 30 s from now.
totp() {
    python3 - "$(cat secret)" "${1:-0}" <<'PYTHON'
import base64, hmac, sys, time
step = int(time.time()) // 30 + int(sys.argv[2])
mac = hmac.digest(base64.b32decode(sys.argv[1]), step.to_bytes(8, "big"), "sha1")
start = mac[-1] & 15
print(f"{(int.from_bytes(mac[start:start + 4], 'big') & 0x7FFFFFFF) % 10**6:06}")
PYTHON
}

# ana_logs_in OPTION…: with scpctl, into ana.toml.
ana_logs_in() { SCP_CONFIG=ana.toml scpctl login --node 10.77.0.11 --user ana --ca ca.pem --password-file passwords/good.txt "$@"; }

# browse ADDRESS PATH OPTION…: like a browser that trusts the CA in $TRUST, and finds cloud.town.example at that address.
browse() {
    curl -sS --cacert "${TRUST:-town.pem}" --resolve "cloud.town.example:8443:$1" --cookie jar --cookie-jar jar \
        "https://cloud.town.example:8443$2" "${@:3}"
}

# keystone_login ADDRESS: with the application credential in the OS_ variables.
keystone_login() {
    local credential="{\"id\":\"$OS_APPLICATION_CREDENTIAL_ID\",\"secret\":\"$OS_APPLICATION_CREDENTIAL_SECRET\"}"
    curl -fsS --cacert "$OS_CACERT" "https://$1:8443/identity/v3/auth/tokens?nocatalog" --json \
        "{\"auth\":{\"identity\":{\"methods\":[\"application_credential\"],\"application_credential\":$credential}}}"
}
