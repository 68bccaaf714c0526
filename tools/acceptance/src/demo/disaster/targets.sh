# The three kinds of target, on n7. serve_KIND runs there, before and after the disaster.

NAS=10.77.0.17
BUCKET=http://$NAS:9000/backups
case $TARGET in
    sftp) DAYS=40 ADDRESS=("sftp://backup@$NAS/city" --password-file target-password) ;;
    s3) DAYS=0 ADDRESS=("$BUCKET/city" --credentials-file target-keys) ;;
    partner) DAYS=40 ADDRESS=(partner:braga) ;;
esac

# A password, a chroot and no shell. The accounts exist only in this server's mount namespace.
serve_sftp() {
    local helper options=()
    mkdir -p -m 755 /run/sshd /run/nas "../$HOSTNAME/nas"
    install -d -o 34 "../$HOSTNAME/nas/city"
    mount --bind "../$HOSTNAME/nas" /run/nas
    # The sshd of Debian 13 would start these from their installed paths.
    for helper in session auth; do
        [ ! -e openssh/usr/lib/openssh/sshd-$helper ] || options+=(-o "Sshd${helper}Path=$PWD/openssh/usr/lib/openssh/sshd-$helper")
    done
    [ -e host.key ] || ssh-keygen -q -t ed25519 -N '' -f host.key
    { grep -v '^\(sshd\|backup\):' /etc/passwd && printf '%s::/:/usr/sbin/nologin\n' sshd:x:65533:65534 backup:x:34:34; } >/run/passwd
    echo "backup:$(openssl passwd -6 -in target-password):::::::" >/run/shadow
    mount --bind /run/passwd /etc/passwd
    mount --bind /run/shadow /etc/shadow
    printf '%s\n' "ListenAddress $NAS" "HostKey $PWD/host.key" 'AllowUsers backup' 'ChrootDirectory /run/nas' 'DisableForwarding yes' \
        'Subsystem sftp internal-sftp' 'ForceCommand internal-sftp' >/run/sshd.conf
    daemon sshd "$PWD/openssh/usr/sbin/sshd" -D -e -f /run/sshd.conf "${options[@]}"
    eventually eval "ssh-keyscan -t ed25519 $NAS | grep ssh-ed25519"
}

serve_s3() {
    printf '%s\n' AWS_ACCESS_KEY_ID=agueda "AWS_SECRET_ACCESS_KEY=$(cat target-password)" >target-keys
    HOME=$PWD MINIO_BROWSER=off MINIO_UPDATE=off MINIO_ROOT_USER=agueda MINIO_ROOT_PASSWORD=$(cat target-password) \
        daemon minio minio server --quiet --address "$NAS:9000" "$(realpath ../n7)/nas"
    eventually s3 -f "http://$NAS:9000/"
}
s3() {
    curl -sS --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 --user "agueda:$(cat target-password)" \
        -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "$@"
}
# The key and the id of each version in the bucket.
versions() {
    s3 -f "$BUCKET?versions=" | python3 -c 'import sys, xml.etree.ElementTree as xml
page = xml.parse(sys.stdin)
assert page.findtext("{*}IsTruncated") == "false"
for it in page.iterfind("{*}Version"): print(it.findtext("{*}Key"), it.findtext("{*}VersionId"))'
}

# With the keys of the bucket's owner: destroys every version that is not locked, and hides the others.
empty_bucket() {
    local key version
    versions >versions
    while read -r key version; do
        s3 -X DELETE -H 'x-amz-bypass-governance-retention: true' "$BUCKET/$key?versionId=$version"
        s3 -f -X DELETE "$BUCKET/$key"
    done <versions
    figure s3_versions "$(wc -l <versions)"
    figure s3_versions_left "$(versions | wc -l)"
    s3 -f "$BUCKET?list-type=2" | grep -F '<KeyCount>0<'
}

serve_partner() {
    start_scpd --accelerator none
    [ -e braga.json ] || json init --city braga --country PT >braga.json
    eventually scpctl project list
}

# host_vault COMMAND…: the command runs each step, and can count them.
host_vault() {
    rm -f treaty.txt treaty.signed.txt
    "$@" scpctl federate invite braga --controller Águeda --until 2099-12-31 --data personal --allow status,backups --file treaty.txt
    "$@" on n7 scpctl federate accept treaty.txt --yes --controller Braga
    "$@" scpctl federate accept treaty.signed.txt --yes
    "$@" on n7 scpctl backup vault host agueda --quota 20GiB
    eventually scpctl --city braga status
}
