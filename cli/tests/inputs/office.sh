# For office.txt.

# office_ssh COMMAND…: on the VM files, straight through the LAN.
office_ssh() { ssh -i me -o ConnectTimeout=5 -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=error root@10.77.0.25 "$@"; }
