//! The five examples, and what the demo expects of each.

/// The migration path, which decides what `deploy.sh` creates. Each resource has the example's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Migration {
    Paas,
    IaasDbaas,
    Iaas,
}

impl Migration {
    /// The path's name in the JSON of `scpctl app analyse`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Paas => "paas",
            Self::IaasDbaas => "iaas-dbaas",
            Self::Iaas => "iaas",
        }
    }
}

#[derive(Debug)]
pub struct Pilot {
    /// Name of the example's directory in `examples/`.
    pub name: &'static str,
    pub project: &'static str,
    pub migration: Migration,
    /// Command that fetches dependencies into a copy of the example. It runs on the host: the servers reach no registry.
    pub prepare: &'static str,
    /// The package and the dump for `scpctl app analyse`, relative to the example's directory.
    pub analysed: &'static [&'static str],
    /// The home page's path. The next field lists texts from the database that the page must show.
    pub home: &'static str,
    pub shows: &'static [&'static str],
    /// Paths that the first page loads.
    pub assets: &'static [&'static str],
    /// The path to which the form is posted, and the form's fields besides `text`.
    pub action: &'static str,
    pub fields: &'static [&'static str],
    /// Path of the page that shows the most recently posted value of the form field `text`.
    pub latest: &'static str,
    /// Path of a JSON export that contains every posted value of the form field `text`.
    pub export: &'static str,
    /// The URL path under which uploaded photos are served, by their names in the export. `None` if the form
    /// has no `photo` field.
    pub photos: Option<&'static str>,
}

pub const PILOTS: [Pilot; 5] = [
    Pilot {
        name: "market",
        project: "default",
        migration: Migration::Paas,
        prepare: "true",
        analysed: &[".", "data/market.sql"],
        home: "/market/",
        shows: &["Φούρνος", "Sourdough loaf"],
        assets: &["/market/style.css"],
        action: "/market/shop/1",
        fields: &["rating=5"],
        latest: "/market/shop/1",
        export: "/market/reviews.json",
        photos: Some("/market/uploads/"),
    },
    Pilot {
        name: "participate",
        project: "participate",
        migration: Migration::Paas,
        // Use the servers' Python, because another version may choose incompatible wheels.
        prepare: "/usr/bin/python3 -m venv venv && venv/bin/pip wheel --quiet --wheel-dir wheels -r requirements.txt && rm -r venv",
        analysed: &[".", "schema.sql"],
        home: "/",
        shows: &["Old Town (2)", "1 more within 500 m"],
        assets: &["/static/style.css", "/static/map.js"],
        action: "/ideas",
        fields: &[
            "theme=Culture",
            "full_name=Resident",
            "email=resident@example.org",
            "longitude=-8.46",
            "latitude=40.57",
        ],
        latest: "/",
        export: "/ideas.geojson",
        photos: None,
    },
    Pilot {
        name: "wifi-map",
        project: "default",
        migration: Migration::Paas,
        prepare: "npm install --silent --ignore-scripts --no-audit --no-fund",
        analysed: &["."],
        home: "/",
        shows: &["Bus Station, north exit", "read from a replica"],
        assets: &["/style.css"],
        action: "/reports",
        fields: &["hotspot=4"],
        latest: "/?sent",
        export: "/reports.json",
        photos: None,
    },
    Pilot {
        name: "planning",
        project: "default",
        migration: Migration::IaasDbaas,
        prepare: "./build.sh planning.war",
        analysed: &["planning.war", "schema.sql"],
        home: "/?parcel=45",
        shows: &["Historic centre", "2800 m²"],
        assets: &["/style.css", "/map.png?parcel=45"],
        action: "/comments",
        fields: &["parcel=45"],
        latest: "/?parcel=45",
        export: "/comments",
        photos: None,
    },
    Pilot {
        name: "crowdfunding",
        project: "default",
        migration: Migration::Iaas,
        prepare: "true",
        analysed: &[".", "sql/schema.sql"],
        home: "/",
        shows: &["1,650 €", "repair café"],
        assets: &["/style.css"],
        action: "/",
        fields: &["campaign=2", "amount=5", "email=backer@example.org"],
        latest: "/",
        export: "/?export",
        photos: None,
    },
];
