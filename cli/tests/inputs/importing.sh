# For importing.txt.

# converted SOURCE FILE FORMAT [OPTIONS]
converted() { qemu-img convert -O "$3" ${4:+-o "$4"} "$1" "$2" && finished "$2"; }

# arrives_intact FILE: the stored image has the contents of noise.raw.
arrives_intact() {
    scpctl image add "$1" --name same && qemu-img compare noise.raw "$(image_file same)" && scpctl image delete same
}

# shortened FILE BYTES: adds a copy without its last bytes.
shortened() { head -c "-$2" "$1" >"cut-$1" && finished "cut-$1" && scpctl image add "cut-$1"; }

# patched FILE PLACE BYTES: adds a copy that has these bytes there.
patched() {
    cp "$1" "odd-$1" && printf "$3" | dd of="odd-$1" bs=1 seek="$2" conv=notrunc status=none &&
        finished "odd-$1" && scpctl image add "odd-$1"
}

# vmware_ova FILE: of the folder ovf, with a manifest as VMware writes it.
vmware_ova() {
    (cd ovf && sha256sum vmware.ovf boot.vmdk 'data disk.vmdk' | sed -E 's/^(\S+)  (.*)/SHA256(\2)= \1/' >vmware.mf &&
        tar --format=ustar -cf "../$1" vmware.ovf vmware.mf boot.vmdk 'data disk.vmdk')
}

# edited_ovf NAME SCRIPT OPTIONS…: imports ovf/NAME.ovf, changed by sed.
edited_ovf() { sed "$2" "ovf/$1.ovf" >ovf/edited.ovf && scpctl vm import ovf/edited.ovf "${@:3}"; }

# glance FILE FORMAT: uploads the file through OpenStack's API, and prints the answer and the image.
glance() {
    local base=https://10.77.0.11:8443 token id
    token=$(curl -si --cacert ca.pem $base/identity/v3/auth/tokens --json "{\"auth\": {\"identity\": {\"methods\": [\"password\"],
        \"password\": {\"user\": {\"name\": \"admin\", \"domain\": {\"id\": \"default\"}, \"password\": \"$(cat passwords/good.txt)\"}}},
        \"scope\": {\"project\": {\"id\": \"$(scpctl project show default --output json | field id)\"}}}}" |
        grep -ioP '^x-subject-token: \K\S+') && id=$(cat /proc/sys/kernel/random/uuid) || return
    local call=(curl -sS --cacert ca.pem -H "X-Auth-Token: $token") images=$base/image/v2/images
    "${call[@]}" -f -o /dev/null $images --json "{\"id\": \"$id\", \"disk_format\": \"$2\", \"container_format\": \"bare\"}" &&
        "${call[@]}" -T "$1" -H 'Content-Type: application/octet-stream' "$images/$id/file" &&
        "${call[@]}" "$images/$id" && "${call[@]}" -X DELETE "$images/$id"
}

# converter: the process id of qemu-img in this server's only conversion.
converter() {
    local runc=(runc --root /run/scp/conversions/runc)
    "${runc[@]}" ps "$("${runc[@]}" list -q)" | awk '/qemu-img convert/ { print $2; found = 1; exit } END { exit !found }'
}
no_conversion_remains() { [ -z "$(ls /var/lib/scp/images/converting)$(runc --root /run/scp/conversions/runc list -q)" ]; }

# upload_with_converter SIGNAL: adds long.vmdk, and sends the signal to its converter.
upload_with_converter() {
    scpctl image add long.vmdk &
    local pid
    until pid=$(converter 2>/dev/null); do :; done
    kill "-$1" "$pid" && wait $!
}

# upload_to_hung_server: succeeds if the upload fails while scpd is stopped.
upload_to_hung_server() {
    scpctl image add long.vmdk --name hung &
    local daemon=$(cat "$HOME/scpd.pid")
    until converter >/dev/null 2>&1; do :; done
    kill -STOP "$daemon" && ! wait $!
    local status=$?
    kill -CONT "$daemon" && return $status
}
