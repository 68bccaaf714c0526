//! The receiving project: its creation, and the checks that precede the first upload.

use std::collections::BTreeSet;

use scp_client::v1::{self, Resource, ResourceKind};
use scp_formats::push::check_runtime;

use super::{Import, ImportOptions, MARK_CHARACTERS, Report, found};
use crate::{
    app::App,
    commands::project::transfer::{
        description::{self, Item},
        verify::Verified,
    },
    error::{CliError, Exit, Result},
    output::quoted,
};

fn clauses(rules: &v1::DataRules) -> Vec<String> {
    rules.policy.iter().map(|clause| clause.rule.clone()).collect()
}

fn rules_request(rules: &v1::DataRules) -> v1::DataRulesSet {
    v1::DataRulesSet { classes: Some(rules.classes.clone()), policy: Some(clauses(rules)), move_data: false }
}

/// Creates the project with the exported quota and policy.
async fn create(args: &ImportOptions, export: &Verified, name: &str, app: &App) -> Result<v1::Project> {
    let source = &export.description;
    let client = app.client().await?;
    let quota = &source.project.quota;

    let department = match &args.department {
        Some(given) => Some(given.clone()),
        None => found(client.get_department(&source.project.department.name).await)?
            .map(|department| department.id),
    };

    let quota = v1::QuotaSet {
        vms: Some(quota.vms),
        vcpus: Some(quota.vcpus),
        memory_mib: Some(quota.memory_mib),
        // The uploaded files count beside the volumes and databases that are made from them.
        disk_mib: Some(quota.disk_mib.max(source.project.usage.resources.disk_mib + export.files_mib())),
        // Count volumes towards the image quota too, because each volume's data is uploaded as an image.
        images: Some(quota.images.max((source.images.len() + source.volumes.len()) as u64)),
        keypairs: Some(quota.keypairs),
    };

    let request = v1::ProjectCreate { id: None, name: name.into(), department, quota: Some(quota) };
    let project = client.create_project(&request).await.map_err(|error| {
        let error = CliError::from(error);
        if error.exit != Exit::Denied {
            return error;
        }
        error.remedy(format!(
            "name a project that you manage with --as, or ask an administrator for one: scpctl project create {name}"
        ))
    })?;
    app.out.talk(format!("Created the project {name}, with the quota and the policy of the export."));

    if client.get_data_rules(&project.id).await?.rules != source.data_rules {
        client.set_data_rules(&project.id, &rules_request(&source.data_rules)).await?;
    }

    for quota in &source.project.resources {
        if project.resources.iter().any(|own| own.kind == quota.kind && own.limit != quota.limit) {
            client.set_resource_quota(&project.id, &quota.kind, quota.limit).await?;
        }
    }

    let labels: v1::LabelsSet =
        source.project.labels.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
    if !labels.is_empty() {
        client.label::<v1::Project>("projects", &project.id, None, &labels).await?;
    }

    if let Some(annotations) = &source.project.annotations {
        let metadata =
            annotations.metadata.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
        let change = v1::AnnotationsChange { description: annotations.description.clone(), metadata };
        client.annotate("project", &project.id, None, &change).await?;
    }

    Ok(project)
}

impl<'a> Import<'a> {
    pub(super) async fn prepare(
        args: &'a ImportOptions,
        export: &'a Verified,
        report: &mut Report,
        app: &'a App,
    ) -> Result<Self> {
        let client = app.client().await?;
        let source = &export.description;
        let name = report.project.as_str();

        for application in source.apps.iter().filter(|app| app.spec.program.root.is_some()) {
            let checked = check_runtime(&application.spec.program, &client.app_settings().await?);
            checked.map_err(|error| CliError::not_found(error.what).remedy(error.remedy))?;
        }

        let qualified = match &args.department {
            Some(department) => format!("{department}/{name}"),
            None => name.to_owned(),
        };
        let project = match found(client.get_project(&qualified).await)? {
            Some(project) => project,
            None => create(args, export, name, app).await?,
        };

        if project.id == source.project.id {
            return Err(CliError::new(
                Exit::Refused,
                "name_taken",
                format!("{name} is the exported project itself"),
            )
            .remedy("import it in another city, or as a copy: add --as PROJECT"));
        }

        let location = client
            .get_where(&v1::WhereQuery { project: Some(project.id.clone()), ..Default::default() })
            .await?;

        let import = Self {
            args,
            app,
            client,
            export,
            source,
            project,
            mark: &export.statement.checksums[..MARK_CHARACTERS],
            is_other_city: location.city.id != export.statement.city.id,
        };

        import.check_policy(&location.country, &mut report.differences).await?;
        import.check_names().await?;
        Ok(import)
    }

    /// Checks the residency policy, so that data does not lose its protection unnoticed.
    async fn check_policy(&self, country: &str, differences: &mut Vec<String>) -> Result<()> {
        let name = &self.project.name;
        let current = self.client.get_data_rules(&self.project.id).await?.rules;
        let exported = &self.source.data_rules;
        let current_clauses = clauses(&current);
        let exported_clauses = clauses(exported);

        let lacking_classes = exported.classes.iter().filter(|class| !current.classes.contains(class));
        let lacking_clauses = exported_clauses.iter().filter(|clause| !current_clauses.contains(clause));
        let lacking: Vec<&str> = lacking_classes.chain(lacking_clauses).map(String::as_str).collect();
        let lacking = lacking.join(" and ");

        let former = &self.export.statement.country;
        let names_home = |clause: &String| clause.contains("home") && current_clauses.contains(clause);
        if country != former && exported_clauses.iter().any(names_home) {
            differences.push(format!("home in the policy meant {former}, and means {country} here"));
        }

        if lacking.is_empty() {
            return Ok(());
        }
        if self.args.keep_policy {
            differences.push(format!("the policy of {name} lacks {lacking}"));
            return Ok(());
        }

        let clauses: String =
            exported_clauses.iter().map(|clause| format!(" --clause {}", quoted(clause))).collect();
        let classes = quoted(&exported.classes.join(","));
        Err(CliError::new(Exit::Refused, "policy_differs", format!("the policy of {name} lacks {lacking}"))
            .because("nothing was imported; --keep-policy accepts the project as it is")
            .remedy(format!("as an administrator: scpctl project policy {name} --class {classes}{clauses}")))
    }

    /// Lists the names among `wanted` that the project uses for resources that are not from this import.
    async fn taken_names<T: ResourceKind>(&self, wanted: &[Resource<T>]) -> Result<Vec<String>> {
        let wanted: BTreeSet<String> = wanted.iter().map(|resource| resource.name.to_lowercase()).collect();
        let existing = description::list::<T>(self.client, &self.project.id).await?.into_iter();
        let taken = existing.filter(|resource| {
            wanted.contains(&resource.name.to_lowercase()) && !self.is_marked(&resource.labels)
        });
        Ok(taken.map(|resource| format!("{} {}", T::WORD, resource.name)).collect())
    }

    async fn check_names(&self) -> Result<()> {
        let source = self.source;
        let client = self.client;
        let project = &self.project.id;
        let mut taken = [
            self.taken_names(&source.networks).await?,
            self.taken_names(&source.subnets).await?,
            self.taken_names(&source.routers).await?,
            self.taken_names(&source.security_groups).await?,
            self.taken_names(&source.ports).await?,
            self.taken_names(&source.floating_ips).await?,
            self.taken_names(&source.server_groups).await?,
            self.taken_names(&source.volumes).await?,
            self.taken_names(&source.shares).await?,
            self.taken_names(&source.databases).await?,
            self.taken_names(&source.apps).await?,
            self.taken_names(&source.load_balancers).await?,
        ]
        .concat();

        for existing in description::list_vms(client, project).await? {
            if !self.is_marked(&existing.labels)
                && source.vms.iter().any(|vm| vm.name.eq_ignore_ascii_case(&existing.name))
            {
                taken.push(format!("vm {}", existing.name));
            }
        }

        // Recognise images and keypairs of an earlier import by their contents, because they get the import's
        // label only after their creation.
        for existing in description::list_images(client, project).await? {
            let namesake = source.images.iter().find(|image| image.name.eq_ignore_ascii_case(&existing.name));
            if namesake
                .is_some_and(|image| self.export.checksums[&Item::Image(image).path()] != existing.digest)
            {
                taken.push(format!("image {}", existing.name));
            }
        }

        for keypair in description::list_keypairs(client, project).await? {
            let namesake = source.keypairs.iter().find(|key| key.name.eq_ignore_ascii_case(&keypair.name));
            if namesake.is_some_and(|key| key.fingerprint != keypair.fingerprint) {
                taken.push(format!("keypair {}", keypair.name));
            }
        }

        if taken.is_empty() {
            return Ok(());
        }

        let what = format!("the project {} has objects that are not from this export", self.project.name);
        Err(CliError::new(Exit::Refused, "name_taken", what)
            .because(taken.join(", "))
            .because("nothing was imported")
            .remedy("import into a new or empty project: add --as PROJECT"))
    }
}
