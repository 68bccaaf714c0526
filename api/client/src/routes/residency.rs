//! The routes of data residency, erasure and the export of a project.

routes! {
    tag: "residency";

    /// Erase a project with all its data, its trash, its backups and its key. It continues in the background, and cannot be undone.
    erase_project(project: &str = PROJECT): post "/v1/projects/{project}/erase"
        => 200: ProjectErasure, fn erase_project();

    /// Which data of a project is confirmed as erased, and which remains.
    show_erasure(project: &str = PROJECT): get "/v1/erasures/{project}"
        => 200: ProjectErasure, fn get_erasure();

    /// The erasure report as a certificate that this node signs. It can be checked without the city:
    /// `scpctl verify`.
    show_erasure_signed(project: &str = PROJECT): get "/v1/erasures/{project}/signed"
        => 200: SignedText, fn get_erasure_signed();

    /// The record of processing activities: for each project its purposes, systems, classes of data, locations and retention.
    show_processing(): get "/v1/processing", query: OneQuery
        => 200: ProcessingRecord, fn get_processing(project);

    /// A project's users and roles, the data classes of its objects, and its VMs' user data. The request is audited.
    show_project_export(project: &str = PROJECT): get "/v1/projects/{project}/export"
        => 200: ProjectExport, fn project_export();

    /// Sign the digest of an export's list of checksums. The city attests who presented it and when; it does not see the files.
    sign_project_export(project: &str = PROJECT):
        get "/v1/projects/{project}/export/signed", query: ExportSignQuery
        => 200: SignedText, fn sign_project_export(&query);

    /// Start an operation that takes snapshots for `GET /v1/volumes/{name}/content`, and deletes them when it ends. They take no quota.
    /// A volume keeps those of its two newest downloads. A database's copy takes no quota either, and a database has one at a time.
    start_export_download(project: &str = PROJECT):
        post "/v1/projects/{project}/export/downloads", body: ExportDownloadStart
        => 202: Operation, fn start_export_download(&body);

    /// Keep a running download for another hour, and list its snapshots.
    renew_export_download(project: &str = PROJECT, id: &str = "the operation's id"):
        post "/v1/projects/{project}/export/downloads/{id}/renew"
        => 200: ExportDownload, fn renew_export_download();

    /// Report a download as complete. Its operation then succeeds.
    finish_export_download(project: &str = PROJECT, id: &str = "the operation's id"):
        delete "/v1/projects/{project}/export/downloads/{id}"
        => 204, fn finish_export_download();

    /// A project's data rules, and the data that violates them.
    show_data_rules(project: &str = PROJECT): get "/v1/projects/{project}/data-rules"
        => 200: ProjectData, fn get_data_rules();

    /// Set a project's classes of data and its policy. Refused while data is where the policy forbids it, unless it is to be
    /// moved first: then the rules come into force when that is done.
    set_data_rules(project: &str = PROJECT): put "/v1/projects/{project}/data-rules", body: DataRulesSet
        => 200: ProjectData, fn set_data_rules(&body);

    /// Set the data class of a VM, an image, a volume or a database. Refused while the object is in a place that
    /// the class forbids.
    set_data_class(project: &str = PROJECT): put "/v1/projects/{project}/data-class", body: DataClassSet
        => 200: ProjectData, fn set_data_class(&body);

    /// The law in each country in which the city has nodes, or for which an administrator has set it.
    list_legal_bases(): get "/v1/legal-bases" => 200: List<LegalBasis>, fn list_legal_bases();

    /// Set the legal basis for data in a country. It is a fact and never refused: data that may not be there any more is moved.
    set_legal_basis(country: &str = "ISO 3166-1, for example GB"):
        put "/v1/legal-bases/{country}", body: LegalBasisSet
        => 200: LegalBasis, fn set_legal_basis(&body);

    /// The locations of all stored data: replicas of volumes and images, snapshots, databases, backups, VMs and
    /// the city's own log. Only administrators and auditors see those of other projects.
    show_where(): get "/v1/where", query: WhereQuery => 200: Where, fn get_where(&query);

    /// The locations of all stored data, as a document that this node signs. It can be checked without the city:
    /// `scpctl verify`.
    show_where_signed(): get "/v1/where/signed", query: WhereQuery
        => 200: SignedText, fn get_where_signed(&query);

    /// Confirm that copies outside the city's control were erased. They are listed as past from then on, with the caller's name.
    confirm_erasure(): post "/v1/where/erasures", body: ErasureConfirm
        => 200: ErasureConfirm, fn confirm_erasure(&body);

    /// The city's data controller.
    show_controller(): get "/v1/controller" => 200: Controller, fn get_controller();

    /// Name the controller. It appears in the record of processing and in signed documents.
    set_controller(): put "/v1/controller", body: Controller => 200: Controller, fn set_controller(&body);
}
