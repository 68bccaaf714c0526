//! The routes of applications, their packages and load balancers.

routes! {
    tag: "resources";

    /// The application's verdict: from its health check, its addresses, its databases and shares, and its visitors' requests.
    probe_app(name: &str = ID_OR_NAME): get "/v1/apps/{name}/probe", query: OneQuery => 200: ProbeResult;

    /// The application's load, its slow and failing pages, its databases' slow queries, and the likely cause of its trouble.
    diagnose_app(name: &str = ID_OR_NAME): get "/v1/apps/{name}/diagnosis", query: DiagnosisQuery
        => 200: AppDiagnosis, fn diagnose_app(&query);

    /// The running applications whose trouble has a likely cause, whatever their verdicts.
    list_app_troubles(): get "/v1/app-troubles", query: TroubleQuery => 200: TroubleList;

    /// The variables that users have set, with their values, and the logins of the bindings.
    app_env(name: &str = ID_OR_NAME): get "/v1/apps/{name}/env", query: OneQuery
        => 200: AppEnv, fn app_env(project);

    /// The newest matching lines of its instances and of the routers, from all nodes.
    app_log(name: &str = ID_OR_NAME): get "/v1/apps/{name}/log", query: AppLogQuery => 200: AppLog;

    /// The newest matching requests, from the routers of all nodes.
    load_balancer_log(name: &str = ID_OR_NAME): get "/v1/load-balancers/{name}/log", query: AppLogQuery
        => 200: AppLog;

    /// Run a command once, in an instance of the live release with its databases and shares.
    run_task(name: &str = ID_OR_NAME): post "/v1/apps/{name}/tasks", query: OneQuery, body: AppTaskCreate
        => 201: AppTask, fn run_task(project, &body);

    /// End a task.
    cancel_task(name: &str = ID_OR_NAME, task: u64 = "its number"):
        delete "/v1/apps/{name}/tasks/{task}", query: OneQuery
        => 204;

    /// The terminal of a task that waits for one: WebSocket, binary both ways.
    task_terminal(name: &str = ID_OR_NAME, task: u64 = "its number"):
        get "/v1/apps/{name}/tasks/{task}/terminal", query: OneQuery
        => 101 ("a WebSocket");

    /// Check that a new application or its new database fits. Changes nothing; fails with `no_room` or `quota_exceeded`.
    check_app_capacity(): get "/v1/app-capacity", query: CapacityQuery
        => 200: AppCapacity, fn check_app_capacity(&query);

    /// The package of a release, as a tar archive compressed with zstd.
    app_package(name: &str = ID_OR_NAME): get "/v1/apps/{name}/package", query: AppPackageQuery
        => 200: Vec<u8> as "application/octet-stream";

    /// Offer the live release in the catalog.
    publish_app(name: &str = ID_OR_NAME): put "/v1/apps/{name}/publication", query: OneQuery, body: AppPublish
        => 200: CatalogEntry, fn publish_app(&body);

    /// Take an application out of the catalog. Installed copies stay.
    unpublish_app(name: &str = ID_OR_NAME): delete "/v1/apps/{name}/publication", query: OneQuery
        => 204, fn unpublish_app();

    /// The published applications. Another city sees those that its treaty and their projects' policies let it copy.
    list_catalog(): get "/v1/catalog" => 200: Catalog, fn catalog();

    /// A published application's entry, as a text that this node signs.
    signed_catalog_entry(name: &str = "its name"): get "/v1/catalog/{name}/signed" => 200: SignedText;

    /// A published application's package, as a tar archive compressed with zstd.
    catalog_package(name: &str = "its name"): get "/v1/catalog/{name}/package"
        => 200: Vec<u8> as "application/octet-stream";

    /// Create an application from a staged package, or give one a new release, as `scpctl app push` does. The response waits for
    /// a new database and its dump, but not for the rollout.
    deploy_package(id: &str = "from POST /v1/packages"): post "/v1/packages/{id}/deploy", body: PackageDeploy
        => 200 ref "#/components/schemas/AppResource" ("the application")
        | 202: Operation ("with the header Prefer: respond-async");

    /// Upload a package: a tar archive without a top folder, compressed with zstd, with its Content-Length. The
    /// client chooses the ID, and a repeat with the same ID returns the existing package.
    upload_package(id: &str = "a new UUID"):
        put "/v1/packages/{id}", query: PackageUpload, body: Vec<u8> as "application/octet-stream"
        => 201: Package | 200: Package ("was there already");

    /// Roll a persistent application back with its files and databases. The operation ends when the release is starting.
    revert_app(name: &str = ID_OR_NAME): post "/v1/apps/{name}/revert", query: OneQuery, body: AppRevert
        => 202: Operation, fn revert_app(&body);

    /// Fetch the newest commit of a git branch into a file. The operation's result has `file` and `commit`.
    start_checkout(): post "/v1/checkouts", body: CheckoutCreate => 202: Operation, fn start_checkout(&body);

    /// Read an image's configuration from its registry, by the project's network rules. No layer is pulled.
    read_app_image(): post "/v1/app-images/read", body: AppImageQuery => 200: AppImageConfig, fn read_app_image(&body);

    /// Check now whether the application's branch or its images' tags have a newer version.
    check_app_source(name: &str = ID_OR_NAME): post "/v1/apps/{name}/source/check", query: OneQuery
        => 200: AppSource, fn check_app_source(project);

    /// Create a link to a release that only its administrator sees. The city stores only a hash of its token.
    create_admin_link(name: &str = ID_OR_NAME): post "/v1/apps/{name}/admin-link", query: OneQuery
        => 201: AppAdminLink, fn create_admin_link(project);

    /// Open a release that only its administrator sees to all visitors, if it passes its checks.
    confirm_app(name: &str = ID_OR_NAME): post "/v1/apps/{name}/confirm", query: OneQuery, body: AppConfirm
        => 204, fn confirm_app(project, &body);

    /// The domain, the router's addresses, the mail relay, ACME, registries and runtimes.
    show_app_settings(): get "/v1/app-settings" => 200: AppSettings, fn app_settings();

    /// The certificate, in PEM, of the CA that signs the router's certificates unless others are set.
    router_authority(): get "/v1/app-settings/ca", query: AuthorityQuery
        => 200: String as "application/x-pem-file", fn router_authority();

    /// Change the settings of applications. Absent fields keep their values.
    change_app_settings(): patch "/v1/app-settings", body: AppSettingsChange
        => 200: AppSettings, fn change_app_settings(&body);

    /// Upload a ZIP, tar, WAR, JAR or Compose file with its Content-Length, and get the advisor's findings and the detected settings. The city
    /// stores the archive for an hour, for its deployment through any node.
    stage_package(): post "/v1/packages", query: PackageStage, body: Vec<u8> as "application/octet-stream"
        => 201: StagedPackage;

    /// Where an application's instances are, and why there are no more: one line per node.
    explain_app(name: &str = ID_OR_NAME): get "/v1/apps/{name}/explain", query: OneQuery
        => 200: CopiesExplanation;

    /// Whether each member passes its health check, as the router of its own node sees it.
    load_balancer_health(name: &str = ID_OR_NAME): get "/v1/load-balancers/{name}/health", query: OneQuery
        => 200: LoadBalancerHealth, fn load_balancer_health(project);
}
