read -r image <image-reference
printf '%s\n' "$image" >/tmp/pulled-image
mkdir -p blobs /tmp/certificates
[ -z "${SCP_REGISTRY_CA:-}" ] || printf '%s\n' "$SCP_REGISTRY_CA" >/tmp/certificates/ca.crt
echo '{}' >/tmp/login.json
if [ -n "${SCP_REGISTRY_USER:-}" ]; then
    # printf is built in, so the password is on no command line.
    login=$(printf '%s:%s' "${SCP_REGISTRY_USER%@*}" "${SCP_REGISTRY_PASSWORD:-}" | base64 -w0)
    printf '{"auths": {"%s": {"auth": "%s"}}}' "${SCP_REGISTRY_USER##*@}" "$login" >/tmp/login.json
fi

# Prints skopeo's output, its process id, and last its exit status.
copy_image() {
    # Not to oci:, whose conversion drops HEALTHCHECK and changes the digest. Only --debug shows Retry-After.
    skopeo --debug --insecure-policy copy --remove-signatures --src-authfile /tmp/login.json --src-cert-dir /tmp/certificates \
        "docker://$image" dir:blobs/sha256 2>&1 &
    echo "pid $!"
    status=0
    wait $! 2>/dev/null || status=$?
    echo "exit $status"
}

# Prints when a rate limit ends, given skopeo's line about Retry-After. Fails unless that is over a minute away.
# skopeo repeats such a request four times, but waits a minute at most, so it outlasts only shorter limits.
end_of_long_limit() {
    retry_after=${1#*header \\\"}
    retry_after=${retry_after%%\\*}
    case $retry_after in
    *[!0-9]*) ;;
    *) retry_after="$retry_after seconds" ;;
    esac

    end=$(date -d "$retry_after" +%s 2>/dev/null) || return 1
    [ $((end - $(date +%s))) -gt 60 ] && date -ud "@$((end + 59))" '+%F %R'
}

# Logs the output of copy_image, stores its last message, and returns its status.
follow_copy() {
    message=
    pid=
    while IFS= read -r line; do
        case $line in
        'pid '*) pid=${line#pid } ;;
        'exit '*)
            printf '%s\n' "$message" >/tmp/pull-errors
            return "${line#exit }"
            ;;
        *"Detected 'Retry-After' header"*)
            end=$(end_of_long_limit "$line") || continue
            kill "$pid"
            echo "Rate limit until $end UTC" | tee /tmp/pull-errors
            return 1
            ;;
        *' level=debug '*) ;;
        *)
            message=$line
            printf '%s\n' "$message"
            ;;
        esac
    done
    return 1
}

# skopeo's own --retry-times repeats no 5xx in Debian 12, and does repeat a connection that a firewall blocks.
is_transient() {
    grep -Eq -e '(HTTP status:|from registry) 5[0-9][0-9]' -e '(:|unexpected) EOF' -e 'connection reset|broken pipe' \
        -e 'stream error|GOAWAY|connection lost' -e 'TLS handshake timeout|read: connection timed out' /tmp/pull-errors && return
    # A registry that was reached before is probably restarting.
    [ "$attempt" -gt 1 ] && grep -q 'connection refused' /tmp/pull-errors
}

echo "Pulling $image"
attempt=1
attempts_max=4
pause_s=1
until copy_image | follow_copy; do
    status=$?
    is_transient || exit $status
    if [ $attempt = $attempts_max ]; then
        echo "Giving up after $attempt attempts" | tee /tmp/pull-errors
        exit $status
    fi

    echo "Attempt $attempt of $attempts_max failed; retrying in $pause_s s"
    sleep $pause_s
    attempt=$((attempt + 1))
    pause_s=$((pause_s * 3))
done

cd blobs/sha256
digest=$(sha256sum <manifest.json | cut -d' ' -f1)
kind=application/vnd.oci.image.manifest.v1+json
! grep -q vnd.docker.distribution.manifest.v2 manifest.json || kind=application/vnd.docker.distribution.manifest.v2+json
printf '{"schemaVersion": 2, "manifests": [{"mediaType": "%s", "digest": "sha256:%s", "size": %s}]}\n' \
    $kind "$digest" "$(wc -c <manifest.json)" >../../index.json
mv manifest.json "$digest"
rm version
cd ../..
echo '{"imageLayoutVersion": "1.0.0"}' >oci-layout
echo "${image%@*}@sha256:$digest" >image-reference
# Without the time of the pull, the same image gives the same archive.
touch -d @1 blobs/sha256/* index.json oci-layout image-reference
echo "Pulled $(cat image-reference)"
