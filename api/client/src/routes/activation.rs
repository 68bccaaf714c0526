//! The routes that activate quiet services. Each succeeds without a change if nothing is quiet.

routes! {
    tag: "resources";

    /// Let a quiet application and its databases send mail, run jobs and open connections.
    activate_app(name: &str = ID_OR_NAME): post "/v1/apps/{name}/activate", query: OneQuery
        => 204, fn activate_app(project);

    /// Let a quiet database run its events.
    activate_database(name: &str = ID_OR_NAME): post "/v1/databases/{name}/activate", query: OneQuery
        => 204, fn activate_database(project);

    /// Let a quiet VM open connections.
    activate_vm(vm: &str = ID_OR_NAME): post "/v1/vms/{vm}/activate", query: OneQuery
        => 204, fn activate_vm(project);

    /// Activate all quiet applications, databases and VMs of a project.
    activate_project(project: &str = PROJECT): post "/v1/projects/{project}/activate"
        => 204, fn activate_project();
}
