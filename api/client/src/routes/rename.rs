//! The routes that give an object another name, or another project.

routes! {
    tag: "resources";

    /// Rename an application, with the shares and databases that are named after it. Its URLs stay.
    rename_app(name: &str = ID_OR_NAME): post "/v1/apps/{name}/rename", query: OneQuery, body: Rename
        => 204, fn rename_app(project, &body);

    /// Move an application to another project, with its data and host names. It is stopped meanwhile. The response does not wait for the operation.
    move_app(name: &str = ID_OR_NAME): post "/v1/apps/{name}/move", query: OneQuery, body: AppMove
        => 202: Operation, fn move_app(project, &body);

    /// Rename a database. Its SQL names stay, and its former host name still resolves.
    rename_database(name: &str = ID_OR_NAME): post "/v1/databases/{name}/rename", query: OneQuery, body: Rename
        => 204, fn rename_database(project, &body);

    /// Rename a project. The host names below its former DNS domain still resolve.
    rename_project(project: &str = PROJECT): post "/v1/projects/{project}/rename", body: Rename
        => 204, fn rename_project(&body);
}
