//! A city's users and nodes. They change the model, and execute what the state finds due.

use std::collections::BTreeMap;

use scp_model::{
    CityId, Digest, ImageId, Kind, ProjectId, ResourceId, ResourceKey, Subject, Timestamp,
    app::status::AppStatus,
    backup::target::{
        BackupTicket, CatalogEntry, RepositoryKey, RepositoryReport, RepositoryTask, SavedChain, TargetReport,
    },
};

use crate::{
    History, Outcome,
    model::{Contents, Snapshot, Store, Timeline},
    support::{
        World,
        backup_targets::{nas, project, reported},
        resources,
    },
};

const APP: &str = "app shop share=files database=shop";

#[derive(Clone)]
pub struct City {
    pub world: World,
    pub project: ProjectId,
    pub app: ResourceId,
    pub timeline: Timeline,
    /// The start of each database's current chain.
    pub chains: BTreeMap<Store, Timestamp>,
    /// The servers of the application's database, its primary's first.
    pub members: [String; 2],
    /// The index of the city from whose state this one was rebuilt.
    pub original: Option<usize>,
    pub founded_at: Timestamp,
    pub owns_target: bool,
    pub is_lost: bool,
}

impl City {
    /// A city that has saved the first release of its application.
    pub fn found(history: &mut History) -> Self {
        let mut world = World::unchecked();
        let mut city = Self {
            project: project(&mut world, "default"),
            app: resources::id(&mut world, Kind::App, "shop"),
            founded_at: world.now(),
            world,
            timeline: Timeline::default(),
            chains: BTreeMap::new(),
            members: Default::default(),
            original: None,
            owns_target: true,
            is_lost: false,
        };

        city.run(&format!(
            "wait ms=900000000\n init protocol=4\n raise-level\n recovery-key x\n deal 1 holders=a\n target-add
            update-node a protocol=5\n raise-level\n report a engines\n report a runtimes\n upload v0
            create database shop members=2\n member shop a\n report a member shop serving full=yes
            create volume files share=yes\n copy files a\n serve-share files a\n create {APP} package=v0"
        ));
        city.add_replica(history);
        city.promote(1);

        let schema = Some(city.package("v0"));
        city.start(Store::Files, Contents::default());
        city.start(Store::Shop, Contents { schema, ..Contents::default() });
        city.delete_or_create(history);

        city.run("target-run");
        for key in city.world.state.repositories_of(&nas()) {
            for due in city.world.state.backups_due_in(&key, city.now()) {
                city.report(&key, RepositoryReport::Claim);
                city.save(&key, due.item, Some(due.ticket), history);
            }
        }
        city
    }

    pub fn id(&self) -> CityId {
        self.world.state.city.as_ref().expect("it is founded").id
    }

    pub fn now(&self) -> Timestamp {
        self.world.now()
    }

    pub fn wait(&mut self, ms: u64) {
        self.run(&format!("wait ms={ms}"));
    }

    pub fn wait_until(&mut self, time: Timestamp) {
        self.wait(time.since_ms(self.now()));
    }

    /// Runs a script of the state's tests. Each command takes a second.
    #[track_caller]
    pub fn run(&mut self, script: &str) {
        let output = self.world.run(script);
        assert!(!output.contains("rejected"), "{script}\n{output}");
    }

    #[track_caller]
    fn report(&mut self, key: &RepositoryKey, report: RepositoryReport) {
        let (command, actor) = reported(&self.world, TargetReport::Repository(key.project, report));
        assert_eq!(self.world.apply(command, actor).0, Ok(()));
    }

    fn package(&mut self, name: &str) -> ImageId {
        ImageId::from_u128(self.world.number("image", name))
    }

    pub fn app_status(&self) -> &AppStatus {
        self.world.state.app(self.app).expect("the application exists").status
    }

    pub fn live_package(&self) -> ImageId {
        let status = self.app_status();
        status.releases[&status.live.expect("a release is live")].template.package
    }

    /// Gives a new or restored store its contents.
    pub fn start(&mut self, store: Store, contents: Contents) {
        self.wait(1000);
        self.timeline.record(store, self.now(), Some(contents));
        if store != Store::Files {
            self.chains.insert(store, self.now());
        }
    }

    fn change(&mut self, store: Store, change: impl FnOnce(&mut Contents)) {
        let Some(mut contents) = self.timeline.at(store, self.now()).cloned() else { return };
        change(&mut contents);
        self.wait(1000);
        self.timeline.record(store, self.now(), Some(contents));
    }

    /// Stores a file, and then the rows that refer to it.
    pub fn write(&mut self, history: &mut History) {
        let record = history.number();
        for store in [Store::Files, Store::Shop, Store::Ledger] {
            self.change(store, |contents| contents.records.extend([record]));
        }
        history.say(format!("record {record} is written by {}", self.now().0));
    }

    pub fn release(&mut self, history: &mut History) {
        if let Some(release) = self.app_status().next {
            self.run(&format!("report a instance shop {release} release succeeded"));
            self.promote(release);
            history.say(format!("release {release} is live"));
            return;
        }

        let name = format!("v{}", history.number());
        self.run(&format!("upload {name}\n change {APP} package={name} migrate=yes"));
        let release = self.app_status().next.expect("a rollout has begun");
        self.run(&format!("place shop {release} release a"));

        let package = self.package(&name);
        self.change(Store::Shop, |contents| contents.schema = Some(package));
        history.say(format!("release {release} migrates the tables to {package:?}"));
    }

    fn promote(&mut self, release: u64) {
        self.run(&format!(
            "place shop {release} web.0 a\n report a instance shop {release} web.0 healthy\n promote shop"
        ));
    }

    /// Adds a server with the second member of the application's database.
    pub fn add_replica(&mut self, history: &mut History) {
        let node = format!("n{}", history.number());
        self.run(&format!(
            "token {node}\n admit {node} token={node} protocol=5\n report {node} engines
            member shop {node}\n report a member shop serving level={node} full=yes"
        ));
        self.members = ["a".into(), node];
    }

    pub fn fail_over(&mut self, history: &mut History) {
        self.members.reverse();
        let [new, former] = self.members.clone();
        self.run(&format!(
            "replace-primary shop\n report {new} member shop halted=1
            report {new} member shop serving level={former} full=yes"
        ));

        if history.random.chance(500) {
            self.chains.insert(Store::Shop, self.now());
            history.say(format!("the unsent log before {} is lost", self.now().0));
        }
    }

    pub fn delete_or_create(&mut self, history: &mut History) {
        if self.timeline.at(Store::Ledger, self.now()).is_some() {
            self.run("delete database ledger");
            self.timeline.record(Store::Ledger, self.now(), None);
            history.say("the ledger is deleted".into());
            return;
        }

        let number = history.number();
        self.run(&format!(
            "create database ledger-{number} name=ledger members=1\n member ledger a
            report a member ledger serving full=yes"
        ));
        self.start(Store::Ledger, Contents { records: [number].into(), schema: None });
        history.say(format!("a ledger is created with record {number}"));
    }

    pub fn take_over(&mut self, history: &mut History) {
        self.run("target-take-over");
        self.owns_target = true;
        history.say("it takes over the target".into());
    }

    /// Compares the catalog with the target, and reports the saved states of other lines.
    pub fn list(&mut self, history: &mut History) {
        for key in self.world.state.repositories_of(&nas()) {
            let state = &self.world.state;
            let snapshots = &history.target.snapshots;
            let known = state.backups.repositories.get(&key).cloned().unwrap_or_default();
            let entries = snapshots.values().map(|snapshot| &snapshot.entry);
            let new = entries.filter(|entry| state.may_adopt(&key, entry) && !known.knows(&entry.snapshot));
            let new = new.cloned().collect();
            let gone = known.catalog.keys().filter(|id| !snapshots.contains_key(*id)).copied().collect();

            self.report(&key, RepositoryReport::Adopted(new));
            self.report(&key, RepositoryReport::Gone(gone));
            self.report(&key, RepositoryReport::Maintained { task: RepositoryTask::Index, failure: None });
        }

        let mut found = BTreeMap::new();
        for snapshot in history.target.snapshots.values() {
            let backup = &snapshot.entry.backup;
            if snapshot.state.is_some() && !self.world.state.is_on_own_line(backup.city, backup.at) {
                found.insert(backup.city, backup.at);
            }
        }
        if !found.is_empty() {
            let (command, actor) = reported(&self.world, TargetReport::OtherLines(found));
            assert_eq!(self.world.apply(command, actor).0, Ok(()));
            history.reach(Outcome::OtherLineSeen);
        }
    }

    /// Attempts the first `count` backups that are due while users write, and removes what has expired.
    pub fn back_up(&mut self, mut count: u64, history: &mut History) {
        self.list(history);
        for key in self.world.state.repositories_of(&nas()) {
            for due in self.world.state.backups_due_in(&key, self.now()) {
                if count == 0 {
                    break;
                }
                count -= 1;

                self.report(&key, RepositoryReport::Claim);
                let ticket = Some(due.ticket);
                if history.random.chance(150) {
                    self.report(
                        &key,
                        RepositoryReport::Failed { ticket, item: due.item, why: "timeout".into() },
                    );
                    history.reach(Outcome::BackupFailed);
                } else {
                    self.save(&key, due.item, ticket, history);
                }
                if history.random.chance(500) {
                    self.write(history);
                }
            }
            self.expire(&key, history);
        }
    }

    pub fn ship_logs(&mut self, history: &mut History) {
        let key = RepositoryKey { target: nas(), project: Some(self.project) };
        for (id, _) in self.world.state.log_shipments(&key, self.now()) {
            self.save(&key, Subject::Resource(ResourceKey { kind: Kind::Database, id }), None, history);
        }
    }

    fn save(
        &mut self,
        key: &RepositoryKey,
        item: Subject,
        ticket: Option<BackupTicket>,
        history: &mut History,
    ) {
        assert!(self.owns_target, "a city writes to its original's target");
        let now = self.now();
        let state = &self.world.state;
        let mut backup = state.describe_backup(item, now).expect("the item exists");
        let store = Store::named(backup.item.name.as_str());
        let chain = store.and_then(|store| self.chains.get(&store).copied());
        backup.chain = chain.map(|from| SavedChain { started_at: from, from, position: now.0 });
        let from = backup.earliest();

        // The ids are in the order of their times.
        let number = history.number();
        let mut id = Digest([0; 32]);
        id.0[..8].copy_from_slice(&number.to_be_bytes());
        history.say(format!("snapshot {number} has {} from {} to {}", backup.item.name, from.0, now.0));

        let entry = CatalogEntry { snapshot: id, backup, added_bytes: 1, directory: None };
        let snapshot = Snapshot {
            entry: entry.clone(),
            data: store.map(|store| self.timeline.between(store, from, now)).unwrap_or_default(),
            code: self.live_package(),
            state: (item == Subject::City).then(|| state.clone()),
        };
        history.target.snapshots.insert(id, snapshot);
        self.report(key, RepositoryReport::Saved { ticket, entry });

        // The database makes its next full backup.
        if let Some(store) = store
            && chain.is_some()
            && history.random.chance(300)
        {
            self.chains.insert(store, now);
        }
    }

    fn expire(&mut self, key: &RepositoryKey, history: &mut History) {
        let expiring = self.world.state.expiring_backups(key, self.now());
        if expiring.is_empty() {
            return;
        }

        assert!(self.owns_target, "a city deletes in its original's target");
        history.target.snapshots.retain(|id, _| !expiring.contains(id));
        history.target.removals.insert(self.id(), self.now());
        self.report(key, RepositoryReport::Expired(expiring.clone()));
        self.report(key, RepositoryReport::Gone(expiring));
        history.reach(Outcome::Expired);
    }
}
