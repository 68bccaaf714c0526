#!/bin/bash
# OpenLDAP on ports 389 and 636. Base: dc=town,dc=example. Service account: cn=cloud,dc=town,dc=example. See common.sh.
. "$(dirname "$0")/common.sh"
BASE=dc=town,dc=example

# person USER NAME MAIL
person() {
    printf '%s\n' "dn: uid=$1,$BASE" 'objectClass: inetOrgPerson' "uid: $1" "uid: $3" "cn: $2" "sn: ${2#* }" \
        "mail: $1@town.example" "userPassword: $PASSWORD" ''
}

entries() {
    printf '%s\n' "dn: $BASE" 'objectClass: domain' 'dc: town' ''
    printf '%s\n' "dn: cn=cloud,$BASE" 'objectClass: person' 'objectClass: uidObject' 'cn: cloud' 'sn: cloud' 'uid: cloud' "userPassword: $SERVICE" ''
    printf '%s\n' "dn: cn=policy,$BASE" 'objectClass: device' 'objectClass: pwdPolicy' 'cn: policy' 'pwdAttribute: userPassword' \
        'pwdLockout: TRUE' 'pwdMaxFailure: 8' 'pwdFailureCountInterval: 900' ''
    person joao 'João Simões' joão.simões@town.example
    person maria 'Maria Costa' maria@town.example
    person rui 'Rui Alves' rui@town.example
    printf '%s\n' "dn: cn=it,$BASE" 'objectClass: groupOfNames' 'cn: it' "member: uid=joao,$BASE" ''
    printf '%s\n' "dn: cn=clerks,$BASE" 'objectClass: groupOfNames' 'cn: clerks' "member: cn=it,$BASE" "member: uid=maria,$BASE"
}

start() {
    if [ ! -d data ]; then
        credentials "$1" && mkdir data && echo "$1" >address
        cat >slapd.conf <<END
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/inetorgperson.schema
modulepath /usr/lib/ldap
moduleload back_mdb
moduleload ppolicy
# As Active Directory does, report success for an empty password.
allow bind_anon_dn
TLSCertificateFile "$PWD/server.pem"
TLSCertificateKeyFile "$PWD/server.key"
database mdb
suffix $BASE
rootdn cn=root,$BASE
rootpw $SERVICE
directory "$PWD/data"
dbnosync
overlay ppolicy
ppolicy_default cn=policy,$BASE
END
        entries | slapadd -q -f slapd.conf
    fi
    ulimit -n 1024
    serve "$1" 636 slapd -d 0 -f slapd.conf -h "ldap://$1 ldaps://$1"
}

# modify USER LINE…
modify() {
    printf '%s\n' "dn: uid=$1,$BASE" 'changetype: modify' "${@:2}" |
        LDAPTLS_CACERT=ca.pem ldapmodify -x -H "ldaps://$(cat address)" -D "cn=root,$BASE" -w "$SERVICE"
}
disable() { modify "$1" 'replace: pwdAccountLockedTime' 'pwdAccountLockedTime: 000001010000Z'; }
enable() { modify "$1" 'delete: pwdAccountLockedTime'; }

# set_password USER FILE
set_password() { modify "$1" 'replace: userPassword' "userPassword: $(cat "$2")"; }

# failures USER: prints how many failed binds the directory has counted.
failures() { slapcat -f slapd.conf -a "(uid=$1)" | grep -c '^pwdFailureTime' || true; }

"${@:2}"
