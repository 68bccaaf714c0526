//! Assembles the routes and their middleware into one router for each listener.

use std::{
    marker::PhantomData,
    sync::{Arc, LazyLock},
};

use axum::{Router, extract::DefaultBodyLimit, middleware, routing::get};
use scp_api_core::{
    cities, coded, session,
    shared::{Door, Options, Server, Shared},
    translation::Translation,
    upload,
};
use scp_backend::Cluster;
use tokio_util::sync::CancellationToken;

use crate::{
    Bundle, Code, assets, countersign, frame, openapi, problem, routes,
    staff::StaffLogins,
    v1::{BODY_BYTES_MAX, Problem},
};

/// The routes of `/v1` without middleware, and their description.
static V1: LazyLock<(Router<Server>, utoipa::openapi::OpenApi)> =
    LazyLock::new(|| routes::all().split_for_parts());

/// One node's API: a router for the network and one for the local socket, which share the same limits.
#[derive(Clone)]
pub struct Api<T> {
    shared: Arc<Shared>,
    console: Option<Bundle>,
    translation: PhantomData<T>,
}

impl<T: Translation + Default> Api<T> {
    pub fn new(cluster: Arc<dyn Cluster>, options: Options) -> Self {
        let shared = Arc::new(Shared::new(cluster, options, Arc::new(T::default()), V1.0.clone()));
        session::resume_logouts(&Server { shared: shared.clone(), door: Door::Local });
        Self { shared, console: None, translation: PhantomData }
    }

    /// Makes the HTTPS listener also serve the web console.
    pub fn with_console(self, bundle: Bundle) -> Self {
        Self { console: Some(bundle), ..self }
    }

    /// The router for the HTTPS listener. It expects the peer's address as `ConnectInfo<SocketAddr>` in the
    /// request's extensions, where [`listen::serve_tls`] puts it.
    pub fn router(&self) -> Router {
        self.routes(Door::Network)
    }

    /// On the leader, disables the LDAP users who have left the directory, and updates the roles of the remaining ones.
    pub fn recheck_users(&self) -> futures::future::BoxFuture<'static, Result<(), scp_model::Text>> {
        Box::pin(crate::providers::users::recheck_all(Server {
            shared: self.shared.clone(),
            door: Door::Local,
        }))
    }

    /// Routes of the local socket. Anyone who can open it is the city's administrator.
    pub fn router_local(&self) -> Router {
        self.routes(Door::Local)
    }

    /// The router for links with other cities. It expects a link's treaty as [`FromCity`] in the request's
    /// extensions.
    pub fn router_for_cities(&self) -> Router {
        let server = Server { shared: self.shared.clone(), door: Door::City };
        self.routes(Door::City).merge(countersign::route(server))
    }

    /// Runs the operations that the state assigns to this node, and watches the applications' sources, until `stop` is cancelled.
    pub fn run_operations(&self, stop: CancellationToken) -> impl Future<Output = ()> + use<T> {
        let server = Server { shared: self.shared.clone(), door: Door::Local };
        async move {
            tokio::select! {
                () = scp_operations::run_assigned(server.clone(), stop) => {}
                () = routes::resource::app::source::watch_sources(server) => {}
            }
        }
    }

    /// Returns the handler for the application router's login requests for staff-only sites.
    pub fn staff_logins(&self) -> StaffLogins {
        StaffLogins::new(Server { shared: self.shared.clone(), door: Door::Network })
    }

    fn routes(&self, door: Door) -> Router {
        assemble(Server { shared: self.shared.clone(), door }, self.console)
    }
}

fn assemble(server: Server, console: Option<Bundle>) -> Router {
    let door = server.door;
    let (router, mut document) = V1.clone();
    let (of_many, document_of_many) = routes::of_many().split_for_parts();
    document.merge(document_of_many);

    let document: Arc<str> = openapi::finish(document).into();
    let console = if door == Door::Network { console.map(assets::routes) } else { None };
    let router = router
        .merge(console.unwrap_or_default())
        .route("/v1/openapi.json", get(move || openapi::serve(document.clone())))
        .route("/login/start", get(routes::single_sign_on::start))
        .route("/login/callback", get(routes::single_sign_on::callback))
        .route("/healthz", get(async || "ok\n"))
        .route("/metrics", get(routes::metrics::show))
        .route("/errors/{code}", get(routes::access::explain_code))
        .fallback(async |uri: axum::http::Uri| {
            Problem::new(Code::RouteUnknown, format!("there is no route {}", problem::shown(uri.path())))
                .remedy("The routes: GET /v1/openapi.json")
        })
        .method_not_allowed_fallback(async |method: axum::http::Method, uri: axum::http::Uri| {
            let path = problem::shown(uri.path());
            Problem::new(Code::MethodNotAllowed, format!("{path} does not know {method}"))
                .remedy("The routes: GET /v1/openapi.json")
        })
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .with_state(server.clone());

    let of_many = of_many
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .with_state(routes::Many { server: server.clone(), routes: router.clone() });
    let translated = if door == Door::Network {
        Some(server.shared.translation.routes(server.clone(), router.clone()))
    } else {
        None
    };
    router
        .merge(of_many)
        .layer(middleware::from_fn_with_state(server.clone(), cities::doorkeeper))
        .merge(translated.unwrap_or_default())
        .layer(middleware::from_fn_with_state(server.clone(), frame::frame))
        .layer(middleware::from_fn_with_state(server.clone(), upload::resumable))
        .layer(middleware::from_fn_with_state(server, coded::add_codes))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use scp_api_core::cities::question_of;

    use crate::routes;

    /// A new route must stay closed to other cities until it is added to this list on purpose.
    #[test]
    fn other_cities_reach_these_routes_and_no_other() {
        let (_, document) = routes::all().split_for_parts();
        let reads = document.paths.paths.iter().filter(|(_, item)| item.get.is_some());
        let open = reads.filter_map(|(path, _)| Some(format!("{} {path}", question_of(path)?.word())));
        let open: BTreeSet<String> = open.collect();

        let expected = [
            "apps /v1/catalog",
            "apps /v1/catalog/{name}/package",
            "apps /v1/catalog/{name}/signed",
            "images /v1/images",
            "images /v1/images/{image}",
            "images /v1/images/{image}/pieces/{digest}",
            "nodes /v1/nodes",
            "nodes /v1/nodes/{node}",
            "projects /v1/databases",
            "projects /v1/databases/{name}",
            "projects /v1/departments",
            "projects /v1/departments/{department}",
            "projects /v1/networks",
            "projects /v1/networks/{name}",
            "projects /v1/projects",
            "projects /v1/projects/{project}",
            "projects /v1/vms",
            "projects /v1/vms/{vm}",
            "projects /v1/volumes",
            "projects /v1/volumes/{name}",
            "status /v1/flavors",
            "status /v1/flavors/{flavor}",
            "status /v1/status",
        ];
        assert_eq!(open.iter().map(String::as_str).collect::<Vec<_>>(), expected);
    }
}
