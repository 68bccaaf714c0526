//! Detects which database the application uses.

use std::{collections::BTreeMap, sync::LazyLock};

use regex::Regex;
use scp_model::{app::Runtime, database::Engine};

use super::{
    Dump, Input, Scope,
    dependencies::dependencies,
    report::{DatabaseNeed, Findings, Observation, SourceLine, Subject, Wording},
    verdict,
};
use crate::{
    Database, Settings,
    detect::{
        index::pattern,
        source::{Source, Syntax},
    },
    texts,
};

/// Maximum number of bytes that detection reads of a file.
const READ_BYTES_MAX: usize = 1 << 20;
const SQLITE: &str = "SQLite";

struct Product {
    name: &'static str,
    engine: Option<Engine>,
    /// A regular expression that finds uses of this database product in code or settings.
    usage: &'static str,
    drivers: &'static str,
}

const PRODUCTS: [Product; 6] = [
    Product {
        name: "MySQL",
        engine: Some(Engine::Mysql),
        usage: r"mysqli?_(?:real_connect|p?connect|query)\s*\(|PDO::MYSQL_|ENGINE=InnoDB|new\s+\\?mysqli\b|mysql:(?:host|dbname|unix)|(?:mysqli?|mariadb)(?:\+\w+)?://|backends\.mysql|import pymysql|DB_CONNECTION=mysql",
        drivers: "mysql mysql2 mariadb pymysql mysqlclient mysql-connector-python mysql-connector-java mysql-connector-j \
                  mariadb-java-client ext-mysqli ext-pdo_mysql trilogy github.com/go-sql-driver/mysql",
    },
    Product {
        name: "PostgreSQL",
        engine: Some(Engine::Postgres),
        usage: r"pg_(?:p?connect|query)\s*\(|pgsql:(?:host|dbname)|postgres(?:ql)?(?:\+\w+)?://|backends\.postg|import psycopg|DB_CONNECTION=pgsql",
        drivers: "pg postgres pg-promise psycopg psycopg2 psycopg2-binary asyncpg pg8000 postgresql ext-pgsql ext-pdo_pgsql \
                  github.com/lib/pq github.com/jackc/pgx",
    },
    Product {
        name: "Oracle",
        engine: None,
        usage: r"oci_p?connect\s*\(|oci:dbname|jdbc:oracle:|backends\.oracle",
        drivers: "oracledb cx-oracle ojdbc6 ojdbc7 ojdbc8 ojdbc11 ojdbc14 ext-oci8",
    },
    Product {
        name: "SQL Server",
        engine: None,
        usage: r"(?:sqlsrv|mssql)_connect\s*\(|sqlsrv:[Ss]erver|jdbc:(?:jtds:)?sqlserver:",
        drivers: "mssql tedious pymssql mssql-jdbc ext-sqlsrv",
    },
    Product {
        name: "MongoDB",
        engine: None,
        usage: r"mongodb(?:\+srv)?://",
        drivers: "mongodb mongoose pymongo mongodb/mongodb mongodb-driver-sync",
    },
    Product {
        name: SQLITE,
        engine: None,
        usage: r"new\s+\\?SQLite3\b|sqlite:[/.'\x22$\w]|sqlite3\.connect\s*\(|backends\.sqlite3",
        drivers: "sqlite3 better-sqlite3 sqlite-jdbc",
    },
];
/// Object-relational mappers. An application that uses one chooses its database engine by configuration.
const MAPPERS: &str = "django wagtail sqlalchemy flask-sqlalchemy sequelize knex typeorm laravel/framework doctrine/dbal hibernate-core rails";
const SERVICES: [(Wording, &str); 3] = [
    (|| "Redis".into(), "redis ioredis django-redis predis/predis jedis bull bullmq"),
    (
        texts::elasticsearch_or_solr,
        "elasticsearch @elastic/elasticsearch elasticsearch/elasticsearch pysolr solr-solrj",
    ),
    (texts::message_broker, "celery pika amqplib php-amqplib/php-amqplib kafkajs"),
];
/// Weight of a declared driver. One use in the code has weight 1.
const DRIVER_WEIGHT: usize = 20;
/// If one engine has this many times the evidence of the other, the application is assumed to use only that
/// engine.
const CLEAR_LEAD: usize = 10;

static PDO: LazyLock<Regex> = LazyLock::new(|| pattern(r"\bnew\s+\\?PDO\b"));
/// Matches an environment variable from which the code or settings read the database connection.
static VARIABLE: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"(?:(?:env|ENV|environ|_SERVER)\w*(?:\.get)?\s*[(\[.]\s*['"]?|\$\{)((?:[A-Z]+_)*(?:DATABASE_(?:UR[LI]|HOST|NAME)|DB_(?:UR[LI]|DSN|HOST|NAME)|DATASOURCE_URL))\b"#,
    )
});
static USAGE: LazyLock<Regex> = LazyLock::new(|| {
    pattern(&format!(r"\b(?:{})", PRODUCTS.map(|product| format!("({})", product.usage)).join("|")))
});

/// The signs that the application uses one database product.
struct Evidence {
    weight: usize,
    first_place: SourceLine,
}

#[derive(Default)]
pub(super) struct Engines {
    /// The evidence for each index into `PRODUCTS`.
    evidence: BTreeMap<usize, Evidence>,
    is_php: bool,
    has_mapper: bool,
    pdo: Option<SourceLine>,
    /// The first variable that names a database.
    variable: Option<(String, SourceLine)>,
    services: Vec<Observation>,
}

impl Engines {
    pub fn new(scope: &Scope<'_>) -> Self {
        let mut engines = Self {
            is_php: scope.runtime == Some(Runtime::Php),
            has_mapper: scope.index.has("manage.py"),
            ..Self::default()
        };

        for (name, place) in dependencies(scope) {
            let is_in = |list: &str| list.split_whitespace().any(|item| item == name);
            engines.has_mapper |= is_in(MAPPERS);

            if let Some(product) = PRODUCTS.iter().position(|product| is_in(product.drivers)) {
                engines.count(product, DRIVER_WEIGHT, || place);
            } else if let Some((service, _)) = SERVICES.iter().find(|(_, clients)| is_in(clients)) {
                let message = texts::application_may_need_which_platform(&service());
                let advice = texts::if_does_run_in_vm();
                let warning = Observation::warning(Subject::Database, message, advice);
                engines.services.push(warning.suspected().at(place));
            }
        }

        engines
    }

    fn count(&mut self, product: usize, weight: usize, place: impl FnOnce() -> SourceLine) {
        let evidence =
            self.evidence.entry(product).or_insert_with(|| Evidence { weight: 0, first_place: place() });
        evidence.weight += weight;
    }

    /// An engine's product, and the first place that shows its use.
    fn product_with_place(&self, engine: Engine) -> (&'static Product, Option<SourceLine>) {
        let product = position(engine);
        let place = self.evidence.get(&product).map(|evidence| evidence.first_place.clone());
        (&PRODUCTS[product], place)
    }

    pub fn visit(&mut self, scope: &Scope<'_>, source: &Source<'_>) {
        self.has_mapper |= source.syntax == Syntax::Python && source.code.contains("sqlalchemy");
        if scope.is_aside(source.file) {
            return;
        }

        if let Some(read) = VARIABLE.captures(&source.text) {
            self.variable.get_or_insert_with(|| {
                (read[1].to_owned(), SourceLine::of(source, read.get_match().start()))
            });
        }

        // PDO selects its driver by name.
        if let Some(pdo) = PDO.find(&source.code) {
            self.pdo.get_or_insert_with(|| SourceLine::of(source, pdo.start()));
        }

        for usage in USAGE.captures_iter(&source.text) {
            let Some(product) = (0..PRODUCTS.len()).find(|product| usage.get(product + 1).is_some()) else {
                continue;
            };

            // Ignore an unsupported database in code that may never run. Large applications ship optional
            // backends, which must not lead to recommending a VM.
            let offset = usage.get_match().start();
            let is_doubtful =
                scope.is_optional(source.file) || (source.syntax == Syntax::Xml && scope.is_product);
            let is_supported = PRODUCTS[product].engine.is_some();
            if is_supported || (!is_doubtful && !source.is_fallback(offset)) {
                self.count(product, 1, || SourceLine::of(source, offset));
            }
        }
    }

    /// Determines the database from the evidence and the package's SQL files, and adds it to the settings.
    pub fn conclude(
        mut self,
        scope: &Scope<'_>,
        input: &Input<'_>,
        settings: &mut Settings,
        findings: &mut Findings,
    ) -> Option<DatabaseNeed> {
        let dump = input.dump;
        for warning in std::mem::take(&mut self.services) {
            findings.add(warning);
        }

        if let Some(dump) = dump {
            merge(dump.findings.clone(), findings);
            if dump.tables == 0 {
                findings.note_unknown(texts::tables_creates_none_check_dump(&dump.name).period());
            }
        }

        // Read the SQL files after the dump, so that a table found in both is reported in the dump, which has
        // its rows.
        self.read_sql_files(scope, dump, findings);

        let all_stated = || settings.databases.iter().flatten();
        let without_engine = all_stated().filter(|stated| stated.engine.is_none());
        for name in without_engine.filter_map(|stated| stated.name.as_ref()) {
            let message = texts::configuration_binds_service_which_has(&name);
            let engine = engine_in_name(name.as_str()).map_or("ENGINE", Engine::word);
            let advice =
                texts::create_before_push().colon(&format!("scpctl db create {name} --engine {engine}"));
            findings.add(Observation::warning(Subject::Database, message, advice));
        }

        let stated = all_stated()
            .find_map(|stated| stated.engine.or_else(|| engine_in_name(stated.name.as_ref()?.as_str())));

        // If a variable holds the database URL, SQLite is only the fallback for when it is unset.
        let has_url = self.variable.as_ref().is_some_and(|(name, _)| name.contains("_UR"));
        let chosen = self.choose(dump, stated, findings);
        let chosen = chosen.filter(|(product, _)| product.name != SQLITE || self.has_mapper || !has_url);
        let Some((product, place)) = chosen else {
            return self.unknown_engine(settings, findings);
        };

        let has_one_instance = input.stated.instances.is_none_or(|instances| instances.max == 1);
        let keeps_sqlite =
            product.name == SQLITE && has_one_instance && verdict::is_persistent(input, settings, findings);
        let observation = if keeps_sqlite {
            Observation::note(Subject::Database, texts::database_sqlite_which_persistent_application())
        } else {
            self.describe(product)
        };
        findings.add(match place {
            Some(place) => observation.at(place),
            None => observation,
        });

        let moves_to_postgres = product.name == SQLITE && self.has_mapper && !keeps_sqlite;
        let engine = if moves_to_postgres { Some(Engine::Postgres) } else { product.engine };
        if let (Some(engine), None) = (engine, &settings.databases) {
            settings.databases = Some(vec![Database { engine: Some(engine), ..Database::default() }]);
        }

        let is_postgres = engine == Some(Engine::Postgres);
        let extensions = if is_postgres { findings.extensions.clone() } else { Default::default() };
        Some(DatabaseNeed {
            engine,
            product: if is_postgres { "PostgreSQL" } else { product.name },
            extensions,
        })
    }

    /// Handles an application whose settings mention a database, but whose engine is unknown.
    fn unknown_engine(&self, settings: &Settings, findings: &mut Findings) -> Option<DatabaseNeed> {
        if let Some((name, place)) = &self.variable {
            let message = texts::application_reads_so_needs_database(&name);
            let advice = texts::look_engine_up_in_manual();
            findings.add(Observation::warning(Subject::Database, message, advice).at(place.clone()));
        } else if settings.databases.as_ref().is_none_or(Vec::is_empty) {
            return None;
        }

        findings.note_unknown(texts::which_engine_database_has_dump().period());
        Some(DatabaseNeed { engine: None, product: DatabaseNeed::UNKNOWN, extensions: Default::default() })
    }

    fn read_sql_files(&mut self, scope: &Scope<'_>, dump: Option<&Dump>, findings: &mut Findings) {
        for file in scope.index.own_with_extension(&["sql"]) {
            let is_cut = scope.index.bytes(file).len() >= READ_BYTES_MAX;
            let Ok(mut found) = Dump::scan(file, &mut scope.index.text(file).as_bytes()) else { continue };

            // Skip the dump itself, which is often also a file of the package.
            if let Some(dump) = dump
                && dump.name.ends_with(crate::path::file_name(file))
                && (is_cut || dump.bytes == found.bytes)
            {
                continue;
            }

            found.findings.unknown.retain(|unknown| found.unread_rest.as_ref() != Some(unknown));
            if is_cut {
                findings.note_unknown(texts::what_follows_first_mib_name(&file).period());
            }

            if let Some((engine, line)) = found.engine {
                self.count(position(engine), 1, || SourceLine { file: file.to_owned(), line: Some(line) });
            }
            if scope.is_optional(file) {
                found.findings.all = found.findings.all.into_iter().map(Observation::optional).collect();
            }
            merge(found.findings, findings);
        }
    }

    fn choose(
        &self,
        dump: Option<&Dump>,
        stated: Option<Engine>,
        findings: &mut Findings,
    ) -> Option<(&'static Product, Option<SourceLine>)> {
        let has = |engine: Engine| self.evidence.contains_key(&position(engine));
        if let Some(dump) = dump
            && let Some((engine, line)) = dump.engine
        {
            let product = &PRODUCTS[position(engine)];
            let place = SourceLine { file: dump.name.clone(), line: Some(line) };
            if !has(engine) && Engine::ALL.into_iter().any(has) {
                let message = texts::dump_but_code_uses_another(&product.name);
                let advice = texts::check_dump_belongs_to_application();
                findings.add(Observation::warning(Subject::Database, message, advice).at(place.clone()));
            }
            return Some((product, Some(place)));
        }

        if let Some(engine) = stated {
            return Some(self.product_with_place(engine));
        }

        let weights = Engine::ALL
            .map(|engine| self.evidence.get(&position(engine)).map_or(0, |evidence| evidence.weight));
        let least = weights[0].min(weights[1]);
        let most = weights[0].max(weights[1]);
        if least * CLEAR_LEAD > most {
            findings.note_unknown(texts::which_engine_you_use_code().period());
            let usual = if self.is_php { Engine::Mysql } else { Engine::Postgres };
            return Some(self.product_with_place(usual));
        }

        if self.evidence.is_empty()
            && let Some(place) = self.pdo.as_ref()
        {
            findings.note_unknown(texts::which_engine_pdo_connects_to().period());
            return Some((&PRODUCTS[position(Engine::Mysql)], Some(place.clone())));
        }

        let rank = |product: usize, weight: usize| {
            (PRODUCTS[product].engine.is_some(), weight, std::cmp::Reverse(product))
        };
        let (product, evidence) =
            self.evidence.iter().max_by_key(|(product, evidence)| rank(**product, evidence.weight))?;
        Some((&PRODUCTS[*product], Some(evidence.first_place.clone())))
    }

    fn describe(&self, product: &Product) -> Observation {
        match (product.engine, product.name) {
            (Some(Engine::Mysql), _) => {
                Observation::note(Subject::Database, texts::database_mysql_managed_one_mariadb())
            }
            (Some(Engine::Postgres), _) => {
                Observation::note(Subject::Database, texts::database_postgresql_managed_one_version())
            }
            (None, SQLITE) if self.has_mapper => Observation::warning(
                Subject::Database,
                texts::database_sqlite_which_lost_with(),
                texts::read_database_url_in_settings(),
            ),
            (None, SQLITE) => Observation::needs_own_database(
                Subject::Database,
                texts::database_file_sqlite_which_has(),
                texts::run_one_persistent_instance_or(),
            ),
            (None, name) => Observation::needs_own_database(
                Subject::Database,
                texts::database_platform_manages_only_postgresql(&name),
                texts::install_in_vm_check_licence(),
            ),
        }
    }
}

/// Guesses the engine from a service's name, such as `permits-mysql`.
fn engine_in_name(name: &str) -> Option<Engine> {
    name.split('-').find_map(|word| match word {
        "mysql" | "mariadb" => Some(Engine::Mysql),
        "postgres" | "postgresql" | "pg" | "psql" => Some(Engine::Postgres),
        _ => None,
    })
}

fn position(engine: Engine) -> usize {
    PRODUCTS.iter().position(|product| product.engine == Some(engine)).expect("each engine has a product")
}

fn merge(from: Findings, into: &mut Findings) {
    for finding in from.all {
        into.add(finding);
    }
    into.unknown.extend(from.unknown);
    into.extensions.extend(from.extensions);
}
