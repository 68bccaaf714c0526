#!/bin/sh
# For office.txt: a server that ignores the MTU. The guests .21 and .22 share an address in each of their two networks.
number=$(udhcpc -i eth0 -f -q -s /bin/true 2>&1 | sed -n 's/.*lease of 10\.200\.0\.\([0-9]*\).*/\1/p')
ip link set lo up
ip link set eth1 up
ip address add "10.200.0.$number/16" dev eth0
ip address add "192.168.8.$number/24" dev eth1
ip route add default via 10.200.0.1

cgi() { printf '#!/bin/sh\necho\n%s\n' "$2" >"/www/cgi-bin/$1" && chmod +x "/www/cgi-bin/$1"; }
tar -xf /disk/software.tar -C /
echo "$number" >/www/index.html
cgi get 'timeout 3 wget -qO- "http://$QUERY_STRING"'
cgi digest 'wget -qO- "http://$QUERY_STRING/cgi-bin/large" | md5sum'
cgi ping 'ip link show eth0; ping -c 1 -s 4000 "$QUERY_STRING"'
httpd -h /www
[ "$number" -le 22 ] || exit 0

instance() {
    printf 'vrrp_instance %s {\ninterface %s\nvirtual_router_id 7\npriority %s\nvirtual_ipaddress {\n%s\n}\n}\n' "$1" "$1" $((200 - number)) "$2"
}
{ instance eth0 10.200.0.50/16 && instance eth1 192.168.8.25/24; } >/etc/keepalived.conf
mkdir -p /run
exec keepalived --dont-fork --log-console --no-syslog --vrrp --use-file /etc/keepalived.conf
