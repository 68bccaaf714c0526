//! The routes of volumes, networks, alerts and treaties.

routes! {
    tag: "annotations";

    /// Change the description or the metadata of an object. It requires the permission to change the object; a project's
    /// managers describe their project.
    annotate(
        kind: &str = "vm, image, keypair, flavor, project, user, or a kind of resource such as network or volume",
        name: &str = ID_OR_NAME
    ):
        patch "/v1/annotations/{kind}/{name}", query: OneQuery, body: AnnotationsChange
        => 200: Annotations, fn annotate(project, &body);
}

routes! {
    tag: "resources";

    /// Probe the server of a share or of an iSCSI export. Any other volume is `stopped`.
    probe_volume(name: &str = ID_OR_NAME): get "/v1/volumes/{name}/probe", query: OneQuery
        => 200: ProbeResult;

    /// Unpack a tar archive, with its Content-Length, into a share that a project's import has created and not completed.
    import_share_files(name: &str = ID_OR_NAME):
        put "/v1/volumes/{name}/files", query: OneQuery, body: Vec<u8> as "application/octet-stream"
        => 200: Reference;

    /// Send a test warning from the node that receives the request.
    test(name: &str = ID_OR_NAME): post "/v1/alerts/{name}/test" => 200: AlertTest, fn test_alert();

    /// The destinations in the servers' networks that an administrator opened for a project.
    show_egress(): get "/v1/network-egress", query: OneQuery => 200: Egress, fn get_egress(project);

    /// Allow destinations, or revoke them, which cuts their connections. The platform's own ports on servers stay closed.
    change_egress(): patch "/v1/network-egress", query: OneQuery, body: EgressChange
        => 200: Egress, fn change_egress(project, &body);

    /// Where a volume's replicas are, and why there are no more: one line per node.
    explain_volume(name: &str = ID_OR_NAME): get "/v1/volumes/{name}/explain", query: OneQuery
        => 200: CopiesExplanation;

    /// The CHAP user and password. They give access to the volume's contents, so the request is audited as such.
    iscsi_credentials(name: &str = ID_OR_NAME): get "/v1/iscsi-exports/{name}/credentials", query: OneQuery
        => 200: ChapCredentials, fn iscsi_credentials(project);

    /// Whether a connection would be let through, by which rule and on which node.
    show_network_trace(): get "/v1/network-trace", query: NetworkTraceQuery
        => 200: NetworkTrace, fn network_trace(&query);

    /// Create a treaty offer for another city: a document signed by this one. Nothing is stored here until it
    /// comes back.
    offer(): post "/v1/treaties/offer", body: TreatyOffer => 200: TreatyOffered, fn offer_treaty(&body);

    /// Download a volume's current contents. Its guest keeps running.
    content(name: &str = ID_OR_NAME): get "/v1/volumes/{name}/content", query: VolumeContentQuery
        => 200: Vec<u8> as "application/octet-stream";

    /// The snapshots of a volume or share, the oldest first. To revert to one, change the volume with `image` and `revert`.
    list_volume_snapshots(name: &str = ID_OR_NAME): get "/v1/volumes/{name}/snapshots", query: OneQuery
        => 200: List<Image>;

    /// Let a volume that has no usable replica continue with a damaged one. The writes that it lacks are lost.
    accept_replica(name: &str = ID_OR_NAME):
        post "/v1/volumes/{name}/accept", query: OneQuery, body: ReplicaAccept
        => 200: Resource<Volume>;

    /// Replace up to 256 blocks that no replica has intact with zeros. Their data is lost. Repeat until none is returned.
    zero_damaged_blocks(name: &str = ID_OR_NAME): post "/v1/volumes/{name}/zero-damaged", query: OneQuery
        => 200: ZeroedBlocks, fn zero_damaged_blocks(project);

    /// Compare the contents of the in-sync replicas for some seconds. Repeat with `next_offset` until that is absent.
    compare_replicas(name: &str = ID_OR_NAME):
        post "/v1/volumes/{name}/compare", query: OneQuery, body: ReplicaCompare
        => 200: ReplicaDifferences;
}
