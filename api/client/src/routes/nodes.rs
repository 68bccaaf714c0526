//! The routes of nodes, their disks and join tokens.

routes! {
    tag: "nodes";

    /// All disks that hold volumes, node by node; the system disk of each first.
    list_disks(): get "/v1/disks" => 200: List<Disk>, fn list_disks();

    /// The disks that a server has, with what is on them.
    list_devices(node: &str = ID_OR_NAME): get "/v1/nodes/{node}/devices"
        => 200: List<Device>, fn list_devices();

    /// Format an unused disk, a LUN or a new logical volume for volumes and databases. One that was added before keeps its
    /// contents, and grows with its device.
    add_disk(node: &str = ID_OR_NAME): post "/v1/nodes/{node}/disks", body: DiskAdd => 201: Disk;

    /// Move a disk's contents elsewhere, and then release it. Refused if a volume would be lost.
    remove_disk(node: &str = ID_OR_NAME, disk: &str = ID_OR_NAME): delete "/v1/nodes/{node}/disks/{disk}"
        => 200: Disk, fn remove_disk();

    /// Whether servers that operators invite need an administrator's approval.
    show_join_approval(): get "/v1/join-approval" => 200: JoinApproval, fn get_join_approval();

    /// Switch approval on or off. It applies to join tokens that exist already, too.
    set_join_approval(): put "/v1/join-approval", body: JoinApproval
        => 200: JoinApproval, fn set_join_approval(body);

    /// Approve a server that waits. It becomes a member when it repeats its join; its root is then an administrator.
    approve_join(): post "/v1/join-approval/approve", body: JoinApprove => 200: JoinApplicant;

    /// Set or remove labels of a node.
    label_node(node: &str = ID_OR_NAME): patch "/v1/nodes/{node}", body: LabelsChange => 200: Node;

    /// The servers of the city.
    list_nodes(): get "/v1/nodes", query: ListQuery => 200: List<Node>, fn list_nodes(query);

    /// One server.
    show_node(node: &str = ID_OR_NAME): get "/v1/nodes/{node}" => 200: Node, fn get_node();

    /// Cordon a node, so that nothing new is placed on it.
    cordon(node: &str = ID_OR_NAME): post "/v1/nodes/{node}/cordon" => 200: Node, fn cordon_node();

    /// Allow new placements on a node again. This ends a drain.
    uncordon(node: &str = ID_OR_NAME): post "/v1/nodes/{node}/uncordon" => 200: Node, fn uncordon_node();

    /// Preview what would pause or stop if the node were drained, restarted, removed or lost. Changes nothing.
    preview_drain(node: &str = ID_OR_NAME): get "/v1/nodes/{node}/drain", query: DrainPreviewQuery
        => 200: DrainPreview;

    /// Drain a node: move its VMs away, and place no new ones on it.
    drain(node: &str = ID_OR_NAME): post "/v1/nodes/{node}/drain", query: NodeDrainQuery
        => 200: Node, fn drain_node();

    /// Restart a node's server. Drain it first, because VMs on it are stopped.
    restart(node: &str = ID_OR_NAME): post "/v1/nodes/{node}/restart", query: NodeRestartQuery => 200: Node;

    /// Remove a node from the city. With force, remove one that is down and will not return.
    remove(node: &str = ID_OR_NAME): delete "/v1/nodes/{node}", query: NodeRemoveQuery => 204;

    /// Join tokens that were made and not revoked.
    list_join_tokens(): get "/v1/join-tokens", query: ListQuery
        => 200: List<JoinToken>, fn list_join_tokens(query);

    /// Create a token with which one server may join, once. Its secret appears only in this response.
    create_join_token(): post "/v1/join-tokens", body: JoinTokenCreate => 201: JoinTokenCreated;

    /// Revoke a join token.
    revoke_join_token(token: &str = "id"): delete "/v1/join-tokens/{token}" => 204, fn revoke_join_token();
}
