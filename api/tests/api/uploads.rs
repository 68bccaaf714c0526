//! Tests of uploads that are interrupted.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use axum::http::Method;
use scp_api_core::shared::Options;
use scp_client::{
    client::{Client, FilePart},
    v1::{self, ImageUpload},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy},
    net::{TcpListener, TcpStream},
};
use uuid::Uuid;

use crate::{
    ask::Reply,
    city::{CHEAP, FakeCity},
    wire::Served,
};

/// A proxy that closes each connection after `after` bytes from the client, and adds the forwarded bytes to `sent`.
async fn cutting_proxy(listener: TcpListener, to: std::net::SocketAddr, after: u64, sent: Arc<AtomicU64>) {
    while let Ok((mut client, _)) = listener.accept().await {
        let mut server = TcpStream::connect(to).await.expect("it listens");
        let ((from_client, mut to_client), (mut from_server, mut to_server)) =
            (client.split(), server.split());
        let upstream = async {
            let (mut limited, mut buffer) = (from_client.take(after), vec![0; 64 << 10]);
            while let Ok(count @ 1..) = limited.read(&mut buffer).await {
                sent.fetch_add(count as u64, Ordering::Relaxed);
                to_server.write_all(&buffer[..count]).await.expect("the server reads");
            }
        };

        tokio::select! {
            () = upstream => {}
            _ = copy(&mut from_server, &mut to_client) => {}
        }
    }
}

#[tokio::test]
async fn an_upload_that_is_cut_twice_arrives_intact_and_resends_less_than_a_tenth() {
    let (served, sent) = (Served::of(FakeCity::new().await).await, Arc::new(AtomicU64::new(0)));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let client = served.client_at(listener.local_addr()).with_token(served.city.token("member"));
    tokio::spawn(cutting_proxy(listener, served.address, 13 << 20, sent.clone()));

    let data: Vec<u8> = (0..2_u128 << 20).map(u128::to_le_bytes).collect::<Vec<_>>().into_flattened();
    let (file, length) = (tempfile::NamedTempFile::new().expect("a file"), data.len() as u64);
    std::fs::write(&file, &data).expect("it is written");

    let parts = [0..20 << 20, 20 << 20..length]
        .map(|range| FilePart { file: file.path().into(), range: Some(range) });
    let (id, about) =
        (Client::new_image_id(), ImageUpload { name: "large".into(), ..ImageUpload::default() });
    client.upload_image_parts(id, &about, &parts, |_, _| {}).await.expect("it resumes");
    assert!(served.city.cluster.images.lock().expect("no panic")[&id] == data);
    assert!(sent.load(Ordering::Relaxed) < length + length / 10, "{sent:?} of {length}");
}

/// Starts an image upload that announces nine bytes, but sends only `start`.
async fn begin(city: &FakeCity, id: Uuid, start: &'static str) -> Reply {
    let request = city.by("member", Method::PUT, &format!("/v1/images/{id}?name=disk"));
    let request = request.header(v1::UPLOAD_ID, &id.to_string()).header("content-length", "9");
    request.body("application/octet-stream", start).send().await
}

async fn resume(city: &FakeCity, user: &str, id: Uuid, offset: u64, rest: &'static str) -> Reply {
    let request = city.by(user, Method::PATCH, &format!("/v1/uploads/{id}?offset={offset}"));
    request.body("application/octet-stream", rest).send().await
}

#[tokio::test]
async fn only_its_client_resumes_an_upload_and_never_with_a_gap() {
    let (city, id) = (FakeCity::new().await, Uuid::now_v7());
    begin(&city, id, "lies").await.problem("slow_body");
    resume(&city, "member", id, 4, " disk").await.problem("bad_content");

    begin(&city, id, "some").await.problem("slow_body");
    assert_eq!(city.get("member", &format!("/v1/uploads/{id}")).await.ok()["received_bytes"], 4);
    resume(&city, "admin", id, 4, " disk").await.problem("not_found");
    assert_eq!(resume(&city, "member", id, 5, "disk").await.invalid(), ["offset"]);
    assert_eq!(resume(&city, "member", id, 2, "me disk").await.ok()["name"], "disk");
    assert_eq!(city.cluster.images.lock().expect("no panic")[&scp_model::ImageId(id)], "some disk");
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_upload_gives_way_to_a_new_one_and_expires() {
    let city = FakeCity::with(Options { password_cost: CHEAP, uploads_max: 1, ..Options::default() }).await;
    let [first, second] = [Uuid::now_v7(), Uuid::now_v7()];
    begin(&city, first, "some").await.problem("slow_body");
    begin(&city, second, "some").await.problem("overloaded");
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    begin(&city, second, "some").await.problem("slow_body");
    resume(&city, "member", first, 4, " disk").await.problem("not_found");
    tokio::time::sleep(std::time::Duration::from_secs(901)).await;
    resume(&city, "member", second, 4, " disk").await.problem("not_found");
}
