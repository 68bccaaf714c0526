# Compares the JSON of all objects before and after the disaster.

# Every list of /v1 but those of servers, disks, treaties and history, each with the status fields that may differ.
# So may `generation` and `observed_generation`, which count changes. The port of an application's instance ends with the instance.
COMPARED=(
    'apps instances' 'app-settings address_on runtimes' 'databases members primary backup' 'images replicas'
    'vms node epoch placed_at since' 'volumes replicas written_on snapshots_mib' 'backup-targets servers run next_run_at city_saved_at warnings'
    alerts api-tokens apps/wordpress/env backup-schedules catalog certificates controller departments directory external-networks flavors
    floating-ips iscsi-exports join-approval keypairs 'legal-bases nodes' load-balancers networks overcommit ports projects users
    projects/default/data-rules projects/default/trash-settings routers security-groups server-groups settings subnets two-person-rule
    'network-egress?project=default'
)

# A line for each value: its path, a tab, and its JSON.
settings() {
    local entry
    for entry in "${COMPARED[@]}"; do
        set -- $entry
        curl -fsS --noproxy '*' --unix-socket /run/scp/scpd.sock "http://localhost/v1/$1" | jq -r --arg list "$1" --arg status "${*:2}" '
            (.items // [.])[] | select($list != "ports" or .app == null)
            | delpaths([($status | split(" ")[]), "generation", "observed_generation" | [.]])
            | "\($list)/\(.name // "")/\(.id // "")" as $object
            | tostream | select(length == 2) | "\($object) \(.[0] | map(tostring) | join("."))\t\(.[1] | tojson)"' ||
            { echo "GET /v1/$1 failed" >&2 && return 1; }
    done | sort
}
are_settings_equal() { settings >settings.after && diff settings.before settings.after >&2; }

compare_settings() {
    PATIENCE_S=30 eventually are_settings_equal || settings >settings.after
    figure disaster_compared_settings "$(wc -l <settings.before)"
    figure disaster_changed_settings "$(comm -3 settings.before settings.after | sed 's/^\t//' | cut -f1 | sort -u | wc -l)"
}
