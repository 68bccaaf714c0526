//! The routes of the trash, and of protection against deletion.

routes! {
    tag: "trash";

    /// The deleted VMs, volumes and databases that the caller may see.
    list_trash(): get "/v1/trash", query: ListQuery => 200: List<TrashEntry>, fn list_trash(query);

    /// One entry of the trash.
    show_trash_entry(entry: &str = ID_OR_NAME): get "/v1/trash/{entry}", query: TrashQuery
        => 200: TrashEntry, fn get_trash_entry(&query);

    /// Restore an entry in its project, with its id. It needs a free name, and quota.
    restore_trash_entry(entry: &str = ID_OR_NAME):
        post "/v1/trash/{entry}/restore", query: TrashQuery, body: TrashRestore
        => 204 ("it is in use again, under its id"), fn restore_from_trash(&query, &body);

    /// Delete an entry for good.
    purge_trash_entry(entry: &str = ID_OR_NAME): delete "/v1/trash/{entry}", query: TrashQuery
        => 204, fn purge_from_trash(&query);

    /// How long deletions in a project can be undone.
    show_trash_settings(project: &str = PROJECT): get "/v1/projects/{project}/trash-settings"
        => 200: TrashSettings, fn get_trash_settings();

    /// Set the retention for later deletions. It is for the project's managers.
    set_trash_settings(project: &str = PROJECT):
        put "/v1/projects/{project}/trash-settings", body: TrashSettingsSet
        => 200: TrashSettings, fn set_trash_settings(body);

    /// Protect a VM against deletion, or remove the protection.
    protect_vm(vm: &str = ID_OR_NAME): put "/v1/vms/{vm}/protection", query: OneQuery, body: Protection
        => 200: Protection;

    /// Protect a volume against deletion, or remove the protection.
    protect_volume(name: &str = ID_OR_NAME):
        put "/v1/volumes/{name}/protection", query: OneQuery, body: Protection
        => 200: Protection;

    /// Protect a database against deletion, or remove the protection.
    protect_database(name: &str = ID_OR_NAME):
        put "/v1/databases/{name}/protection", query: OneQuery, body: Protection
        => 200: Protection;

    /// Protect an application against deletion, or remove the protection.
    protect_app(name: &str = ID_OR_NAME): put "/v1/apps/{name}/protection", query: OneQuery, body: Protection
        => 200: Protection;
}
