# The same objects as in main.tf.
- hosts: localhost
  connection: local
  gather_facts: false
  tasks:
    - openstack.cloud.network:
        name: office
    - openstack.cloud.subnet:
        name: office-v4
        network: office
        cidr: 192.168.40.0/24
    - openstack.cloud.router:
        name: gateway
        network: public
        interfaces: [office-v4]
    - openstack.cloud.security_group:
        name: ssh
    - openstack.cloud.security_group_rule:
        security_group: ssh
        protocol: tcp
        port_range_min: 22
        port_range_max: 22
        remote_ip_prefix: 0.0.0.0/0
    - openstack.cloud.keypair:
        name: me
        public_key: "{{ lookup('file', public_key_file) }}"
    - openstack.cloud.server:
        name: "{{ item }}"
        image: guest
        flavor: test-small
        key_name: me
        network: office
        security_groups: [ssh]
        metadata: { role: web }
        auto_ip: false
      loop: [web-0, web-1]
    - openstack.cloud.volume:
        name: data
        size: 1
    - openstack.cloud.server_volume:
        server: web-0
        volume: data
    - openstack.cloud.floating_ip:
        server: web-0
        network: public
        reuse: true
        wait: true
