//! `cargo xtask demo cities`: two cities of two servers each, with a treaty.
//!
//! ```text
//!   Águeda: n1, n2  ──treaty──  Manchester: n3, n4
//!     cross-city queries ─ personal data refused, then allowed ─ the link between the cities cut and restored
//!     data locations signed, and verified elsewhere ─ one byte of the audit log changed, and detected
//! ```
//! Each result comes from the output or exit status of `scpctl`, never from an assumption.

use std::{fs, path::PathBuf, time::Instant};

use anyhow::{Context, Result, ensure};
use scp_servers::{City, SOON, now, wait_until};

use super::{
    common::items,
    figures::{Figures, Goal, Goals},
    timeline::{Timeline, seconds},
};
use crate::{args, progress};

const AGUEDA: [&str; 2] = ["n1", "n2"];
const MANCHESTER: [&str; 2] = ["n3", "n4"];
const GOALS: Goals = &[
    // Cities that answered one query.
    ("cities", Goal::Exactly(2)),
    ("refused_by_policy", Goal::True),
    ("where_verified", Goal::True),
    ("tamper_found", Goal::True),
    // Cities that accepted a change while they did not reach each other.
    ("writable_while_cut", Goal::Exactly(2)),
    // Time from suspending the treaty in one city to the first refusal in the other.
    ("suspended_s", Goal::AtMost(5.0)),
];

pub fn play(city: &mut City, options: args::Demo) -> Result<()> {
    let mut figures = Figures::new(GOALS);
    let played = scenes(city, &mut Timeline::begin(), &mut figures);
    figures.report(played, options)
}

fn scenes(city: &mut City, timeline: &mut Timeline, figures: &mut Figures) -> Result<()> {
    city.start_all()?;
    begin(city, AGUEDA, "agueda", "PT")?;
    begin(city, MANCHESTER, "manchester", "GB")?;
    timeline.reached("two cities of two servers each");
    agree(city)?;

    timeline.reached("a treaty, signed by both");
    ask(city, figures)?;
    timeline.reached("one query, answered by both cities");
    copy_an_image(city, figures)?;
    timeline.reached("personal data was refused by its policy, and allowed by another one");
    sign(city, figures)?;
    timeline.reached("where the data is: signed in one city, checked in the other");

    cut(city, figures)?;
    timeline.reached("the link was cut and restored");
    suspend(city, figures)?;
    timeline.reached("the treaty was suspended");
    tamper(city, figures)?;
    timeline.reached("one byte of the audit log was changed");
    Ok(())
}

fn begin(city: &City, [first, second]: [&str; 2], name: &str, country: &str) -> Result<()> {
    city.init(first, name, country)?;
    city.join(first, &[second])
}

/// Signs a treaty as two administrators would, passing its file back and forth.
fn agree(city: &City) -> Result<()> {
    let invite = ["federate", "invite", "manchester", "--until", "2099-12-31", "--data", "personal"];
    let terms = ["--allow", "status,nodes,images", "--controller", "Câmara Municipal, Praça do Município"];
    city.scpctl("n1", &[&invite[..], &terms].concat())?;
    let controller = ["--yes", "--controller", "City Council, Albert Square"];
    let accept = ["federate", "accept", "treaty-with-manchester.txt"];
    city.scpctl("n3", &[&accept[..], &controller].concat())?;
    city.scpctl("n1", &["federate", "accept", "treaty-with-manchester.signed.txt", "--yes"]).map(drop)
}

/// Queries both cities from a server that took no part in signing the treaty.
fn ask(city: &City, figures: &mut Figures) -> Result<()> {
    let answers = wait_until(SOON, || city.ask("n2", &["--all-cities", "status"]).ok());
    let answers = answers.context("the cities do not both answer")?;
    let mut names: Vec<&str> =
        items(&answers).filter_map(|answer| answer["answer"]["city"].as_str()).collect();
    names.dedup();
    figures.set("cities", names.len());
    Ok(())
}

fn copy_an_image(city: &City, figures: &mut Figures) -> Result<()> {
    for words in [
        &["project", "create", "citizens"][..],
        &["project", "policy", "citizens", "--class", "personal", "--clause", "personal:eea"],
        &["image", "add", "guest.qcow2", "--name", "register", "--public", "--project", "citizens"],
        &["project", "classify", "image", "register", "personal", "--project", "citizens"],
    ] {
        city.scpctl("n1", words)?;
    }

    // The copy keeps its data class, so the receiving project must allow that class.
    city.scpctl("n3", &["project", "policy", "default", "--class", "public,internal,personal"])?;

    let pull = || city.scpctl("n4", &["image", "pull", "agueda:register"]);
    let refused = pull().err().map(|error| error.to_string()).unwrap_or_default();
    progress!("manchester receives: {}", refused.lines().next().unwrap_or("nothing"));
    figures.set("refused_by_policy", refused.contains("clause 1"));
    city.scpctl("n1", &["project", "policy", "citizens", "--clause", "personal:eea,adequacy"])?;

    // Retry, because the other server applies the change a moment later.
    let pulled = wait_until(SOON, || pull().ok());
    pulled.context("the image is not copied though its policy allows it").map(drop)
}

/// Has one city sign its report of where data is stored, and verifies the report in the other city with only the CA certificate.
fn sign(city: &City, figures: &mut Figures) -> Result<()> {
    city.scpctl("n1", &["where", "--signed", "where.txt"])?;
    let authority = city.scpctl("n1", &["context", "show", "--ca"])?;
    let share = city.share();
    fs::write(share.join("agueda.pem"), authority).context("the certificate cannot be written")?;

    let text = fs::read_to_string(share.join("where.txt")).context("nothing was signed")?;
    let changed = text.replacen("\"PT\"", "\"GB\"", 1);
    ensure!(changed != text, "the signed text names no country");
    fs::write(share.join("changed.txt"), changed).context("the changed text cannot be written")?;

    let holds = |file: &str| city.scpctl("n3", &["verify", file, "--ca", "agueda.pem"]).is_ok();
    figures.set("where_verified", holds("where.txt") && !holds("changed.txt"));
    Ok(())
}

/// Blocks all packets between the two cities.
fn cut(city: &mut City, figures: &mut Figures) -> Result<()> {
    let others: Vec<String> =
        AGUEDA.iter().map(|name| Ok(city.server(name)?.address.clone())).collect::<Result<_>>()?;
    let rules = format!(
        "add table inet cut; add chain inet cut in {{ type filter hook input priority 0; }}; \
         add rule inet cut in ip saddr {{ {} }} drop",
        others.join(", ")
    );
    filter(city, &rules)?;

    let silent = wait_until(SOON, || city.scpctl("n1", &["--city", "manchester", "status"]).err());
    let silent = silent.context("manchester answers though the link is cut")?.to_string();
    ensure!(silent.contains("manchester"), "the silent city is not named: {silent}");

    let writes = |server: &&str| city.scpctl(server, &["department", "create", "meanwhile"]).is_ok();
    figures.set("writable_while_cut", ["n1", "n3"].iter().filter(|server| writes(server)).count());
    filter(city, "delete table inet cut")?;

    let back = city.scpctl_soon("n1", &["--city", "manchester", "status"]);
    back.context("manchester does not answer after the link was restored").map(drop)
}

fn filter(city: &City, rules: &str) -> Result<()> {
    MANCHESTER.iter().try_for_each(|server| scp_servers::run(&mut city.command(server, &["nft", rules])?))
}

fn suspend(city: &City, figures: &mut Figures) -> Result<()> {
    let since: Instant = now();
    city.scpctl("n3", &["federate", "suspend", "agueda"])?;
    let refused = wait_until(SOON, || city.scpctl("n2", &["--city", "manchester", "status"]).err());
    refused.context("manchester answers though it suspended the treaty")?;
    figures.set("suspended_s", seconds(since.elapsed()));
    Ok(())
}

/// Alters the audit log on a server's disk, and checks that this is detected.
fn tamper(city: &City, figures: &mut Figures) -> Result<()> {
    let verify = || city.scpctl("n2", &["audit", "verify"]);
    verify().context("the audit log is said to be changed, and was not")?;

    let file = largest(&city.servers.run.dir.join("n2/var/lib/scp/audit"))?;
    let mut bytes = fs::read(&file).with_context(|| format!("{} cannot be read", file.display()))?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&file, bytes).with_context(|| format!("{} cannot be written", file.display()))?;
    figures.set("tamper_found", verify().is_err());
    Ok(())
}

fn largest(dir: &std::path::Path) -> Result<PathBuf> {
    let files = fs::read_dir(dir).with_context(|| format!("{} cannot be read", dir.display()))?;
    let files = files.flatten().filter_map(|file| Some((file.metadata().ok()?.len(), file.path())));
    files.max().map(|(_, path)| path).context("there is no audit log")
}
