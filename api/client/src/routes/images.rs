//! The routes of images and uploads.

routes! {
    tag: "images";

    /// The images that the caller may see: those of their projects, and public ones.
    list_images(): get "/v1/images", query: ListQuery => 200: List<Image>, fn list_images(query);

    /// One image, with its replication progress.
    show_image(image: &str = ID_OR_NAME): get "/v1/images/{image}", query: OneQuery
        => 200: Image, fn get_image(project);

    /// Upload an image. The client chooses the ID, and the body is the file, with its Content-Length. The format
    /// is detected from the content; VMDK, VHD, VHDX and VDI are converted. A repeat with the same ID returns the
    /// existing image. There is no body with `volume` (a snapshot of that volume), `backup` (the contents of that
    /// backup) or `from` (a copy of another city's image).
    upload(image: &str = "id"):
        put "/v1/images/{image}", query: ImageUpload, body: Vec<u8> as "application/octet-stream"
        => 201: Image
        | 200: Image ("was there already")
        | 202: Operation ("with `Prefer: respond-async`, while it is copied");

    /// The progress of an upload's conversion. Only the node that receives the upload knows it.
    conversion(image: &str = "id of the upload"): get "/v1/images/{image}/conversion", query: OneQuery
        => 200: ImageConversion;

    /// Change who may use an image, what it requires, and whether it can be deleted.
    change_image(image: &str = ID_OR_NAME):
        patch "/v1/images/{image}/settings", query: OneQuery, body: ImageChange
        => 200: Image, fn change_image(&body);

    /// Delete an image that no VM uses, and that is not part of a VM's snapshot.
    delete_image(image: &str = ID_OR_NAME): delete "/v1/images/{image}", query: OneQuery
        => 204, fn delete_image(project);

    /// Set or remove labels of an image.
    label_image(image: &str = ID_OR_NAME): patch "/v1/images/{image}", query: OneQuery, body: LabelsChange
        => 200: Image;

    /// A piece of an image: its list of chunks, or one of them, by digest.
    piece(image: &str = ID_OR_NAME, digest: &str = "SHA-256 in hex"):
        get "/v1/images/{image}/pieces/{digest}", query: OneQuery
        => 200: Vec<u8> as "application/octet-stream", fn image_piece();

    /// The raw disk of a snapshot that is in its volume's replicas. Other images have pieces.
    snapshot_content(image: &str = ID_OR_NAME): get "/v1/images/{image}/content", query: FileQuery
        => 200: Vec<u8> as "application/octet-stream";

    /// How much of an upload has arrived. Only the node that receives the upload knows.
    show_upload(id: &str = "the header X-Scp-Upload of the upload's first request"): get "/v1/uploads/{id}"
        => 200: UploadStatus;

    /// Send the rest of an upload. The response is that of its first request.
    resume_upload(id: &str = "the header X-Scp-Upload of the upload's first request"):
        patch "/v1/uploads/{id}", query: UploadResume, body: Vec<u8> as "application/octet-stream"
        => 201: Object ("the image or the package");
}
