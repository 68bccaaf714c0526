//! The routes of departments, projects and quotas.

routes! {
    tag: "tenancy";

    /// The files that count against a project's disk quota: images, snapshots, packages, results of builds, uploads and dumps.
    list_files(project: &str = PROJECT): get "/v1/projects/{project}/files"
        => 200: StoredFiles, fn list_files();

    /// Delete a package, the result of a build, an upload or a dump. The former releases that use it are deleted too. Only a manager
    /// deletes another user's upload or dump.
    delete_project_file(project: &str = PROJECT, id: &str = "from the project's files"):
        delete "/v1/projects/{project}/files/{id}"
        => 204, fn delete_project_file();

    /// Set or remove labels of a project.
    label_project(project: &str = PROJECT): patch "/v1/projects/{project}", body: LabelsChange
        => 200: Project;

    /// Set or remove labels of a department.
    label_department(department: &str = ID_OR_NAME): patch "/v1/departments/{department}", body: LabelsChange
        => 200: Department;

    /// The departments of the city.
    list_departments(): get "/v1/departments", query: ListQuery
        => 200: List<Department>, fn list_departments(query);

    /// One department.
    show_department(department: &str = ID_OR_NAME): get "/v1/departments/{department}"
        => 200: Department, fn get_department();

    /// Create a department.
    create_department(): post "/v1/departments", body: DepartmentCreate
        => 201: Department, fn create_department(&body with id);

    /// Delete a department that has no projects.
    delete_department(department: &str = ID_OR_NAME): delete "/v1/departments/{department}"
        => 204, fn delete_department();

    /// The projects that the caller may see.
    list_projects(): get "/v1/projects", query: ListQuery => 200: List<Project>, fn list_projects(query);

    /// One project.
    show_project(project: &str = PROJECT): get "/v1/projects/{project}" => 200: Project, fn get_project();

    /// Create a project.
    create_project(): post "/v1/projects", body: ProjectCreate
        => 201: Project, fn create_project(&body with id);

    /// Delete an empty project.
    delete_project(project: &str = PROJECT): delete "/v1/projects/{project}", query: ProjectDeleteQuery
        => 204, fn delete_project();

    /// A project's quota and usage.
    show_quota(project: &str = PROJECT): get "/v1/projects/{project}/quota"
        => 200: QuotaUsage, fn get_quota();

    /// Change a project's quota. Absent fields keep their values. It may be set below the current usage.
    set_quota(project: &str = PROJECT): put "/v1/projects/{project}/quota", body: QuotaSet
        => 200: QuotaUsage, fn set_quota(&body);

    /// Change a project's limit for one kind of resource, such as networks or floating IPs.
    set_resource_quota(
        project: &str = PROJECT,
        kind: &str = "network, subnet, router, security_group, port, floating_ip, volume, database or backup_schedule"
    ):
        put "/v1/projects/{project}/quota/{kind}", body: ResourceQuotaSet
        => 200: QuotaUsage;
}
