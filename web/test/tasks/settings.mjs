// The city's settings, people and policies. Each task undoes what would affect the others.
import assert from "node:assert/strict";
import { cpSync } from "node:fs";
import { PASSWORD, scpctl, settings, shell, until } from "../city.mjs";
import { enrol } from "../everyday.mjs";
import { openObject } from "../journey.mjs";
import { visit } from "../visitor.mjs";

const N1 = "10.77.0.11";
const close = (admin) => admin.dialog.getByRole("button", { name: "Close" }).click();
const received = (text) => until(`the sink has ${text}`, async () => (await shell("cat sink.log")).includes(text));

async function open(admin, tab) {
  await admin.page.locator(".sidebar").getByRole("link", { name: "Settings", exact: true }).click();
  await admin.tab(tab);
  await admin.settle();
}

/** Runs a task beside sink.mjs, and then the shell command `undo`. */
export const withSink = (task, undo) => async (admin, browser) => {
  cpSync("test/sink.mjs", `${settings.share}/sink.mjs`);
  const pid = await shell(`: >sink.log; node sink.mjs ${N1} </dev/null >>sink.log 2>&1 & echo $!`);
  try {
    await received("listening");
    await task(admin, browser);
  } finally {
    await shell(`${undo} || true; kill ${pid}`);
  }
};

async function setRelay(admin) {
  await open(admin, "Mail");
  await admin.submit("Set the mail relay", {
    "Server and port": `${N1}:2526`,
    Encryption: "none",
    "Mail address": "noreply@town.example",
  });
  assert.equal((await scpctl("app settings")).mail_relay, `smtp://${N1}:2526`);
  await admin.main.getByText("No mail is waiting.").waitFor();
}

async function setUpAlerts(admin) {
  await setRelay(admin);
  await admin.tab("Alerts");
  await admin.submit("Add an alert address", { Name: "on-call", "Mail address or webhook URL": "it@town.example" });
  await admin.submit("Send a test message", {}, admin.row("on-call"));
  await received("RCPT TO:<it@town.example>");
  await close(admin);
  await admin.inspect("settings-alerts-filled");
  await admin.tab("Mail");
  await admin.press("Remove");
  await admin.dialog.getByText(/on-call stops sending warnings/).waitFor();
  await admin.closeForm();
  await admin.tab("Alerts");
  await admin.submit("Remove", {}, admin.row("on-call"));
  await assert.rejects(scpctl("alert show on-call"));
}

async function setUpProjectAlerts(admin) {
  await openObject(admin, "projects", "library");
  await admin.tab("Alerts");
  await admin.submit("Add an alert address", { Name: "desk", "Mail address or webhook URL": "desk@town.example" });
  assert.equal((await scpctl("alert show desk")).project.name, "library");
  await admin.submit("Remove", {}, admin.row("desk"));
  await assert.rejects(scpctl("alert show desk"));
}

async function setProxy(admin) {
  await open(admin, "Proxy");
  await admin.submit("Set the proxy", { "Server and port": `${N1}:3129`, "User name": "town", Password: "p@ss word" });
  await admin.submit("Test the connection", { URL: `https://${N1}:2526` });
  await received(`CONNECT ${N1}:2526`);
  await received(btoa("town:p@ss word"));
  await admin.dialog.locator(".field-error").first().waitFor();
  await admin.inspect("settings-proxy-refusal");
}

async function setUpAcme(admin) {
  await open(admin, "Certificates");
  await admin.submit("Set up ACME", {
    "Directory URL": `https://${N1}:2526/dir`,
    "Key ID": "town",
    "HMAC key": "c2VjcmV0",
  });
  await admin.submit("Assign a name", { "Host name": "town.example" });
  const { acme_eab_id, acme_names } = await scpctl("app settings");
  assert.deepEqual([acme_eab_id, acme_names["town.example"].name], ["town", "default"]);
  await admin.inspect("settings-acme-filled");
}

async function setDomainAndCertificate(admin) {
  const { domain, https_port } = await scpctl("app settings");
  const name = "-subj /CN=Town -addext 'subjectAltName=DNS:*.apps.town.example' -addext basicConstraints=CA:FALSE";
  await shell(`openssl req -x509 -newkey rsa:2048 -nodes -days 90 ${name} -keyout town.key -out town.pem`);
  try {
    await open(admin, "Domain");
    await admin.submit("Set the domain", { Domain: "apps.town.example" });
    await admin.tab("Certificates");
    await admin.submit("Set the wildcard certificate", {
      Certificate: `${settings.share}/town.pem`,
      "Private key": `${settings.share}/town.key`,
    });
    const site = `guestbook.apps.town.example:${https_port}`;
    const request = `curl -sm 10 --noproxy '*' --cacert town.pem --resolve ${site}:${N1} https://${site}/ || true`;
    await until("the site has the certificate", async () => (await shell(request)).includes("Guestbook"));
  } finally {
    await shell(`scpctl app settings set --domain ${domain}`);
  }
}

async function connectDirectory(admin, browser) {
  cpSync("../tools/acceptance/directory", `${settings.share}/directory`, { recursive: true });
  await shell(`bash directory/slapd.sh slapd start ${N1}`);
  const file = async (name) => (await shell(`cat slapd/${name}`)).trim();
  try {
    await open(admin, "Directory");
    await admin.submit("Connect a directory", {
      Name: "town",
      URL: `ldaps://${N1}`,
      "Service account or client ID": "cn=cloud,dc=town,dc=example",
      "Password or client secret": await file("service.txt"),
      "CA certificate": await file("ca.pem"),
      Groups: [{ Group: "it", Role: "operator" }],
    });
    await admin.submit("Test the connection", { "User name": "joao" });
    await admin.dialog.getByText("it=operator").waitFor();
    await admin.inspect("settings-directory-test");
    await visit(browser, "joao", "logged in through LDAP", async (it) => it.logIn("joao", await file("password.txt")));
    assert.deepEqual((await scpctl("user show joao")).city_roles, ["operator"]);
  } finally {
    await shell(
      "scpctl directory remove town --yes && scpctl user delete joao || true; bash directory/slapd.sh slapd stop",
    );
  }
}

async function editUser(admin) {
  await openObject(admin, "users", "ana");
  await admin.submit("Edit", { "Full name": "Ana Simões", "Mail address": "ana@town.example" });
  const { full_name, email } = await scpctl("user show ana");
  assert.deepEqual([full_name, email], ["Ana Simões", "ana@town.example"]);

  await openObject(admin, "users", settings.user);
  await admin.press("Disable");
  await admin.dialog.getByText(/you disable your own account/i).waitFor();
  await admin.closeForm();
  await admin.press("Set the password");
  await admin.dialog.getByLabel("Current password").waitFor();
  await admin.closeForm();
}

/** A manager's request to switch off the project's rule, which she repeats after its approval. */
async function requestApproval(manager, admin) {
  await manager.logIn("eva", PASSWORD);
  await openObject(manager, "projects", "clinic");
  await manager.row("eva").getByText("Manager").waitFor();
  await manager.press("Grant a role");
  await manager.fill({ "User name": "eva" });
  await manager.dialog.getByText(/you demote yourself/i).waitFor();
  await manager.closeForm();

  await manager.tab("Data policy");
  await manager.submit("Name the approvers", { Approvers: `eva, ${settings.user}` });
  manager.expected = ["403", "409"];
  await assert.rejects(manager.submit("Name the approvers", { Approvers: "" }), /approv/);
  await manager.closeForm();
  await manager.go("#/approvals");
  await manager.main.getByText("eva has to repeat the action").waitFor();
  assert.deepEqual(await manager.row("eva").getByRole("button").allTextContents(), ["Withdraw"]);

  await admin.go("#/");
  const card = admin.main.locator(".incident", { hasText: "A request waits for approval" });
  await card.getByRole("link", { name: "Open Approvals" }).click();
  await admin.row("eva").getByRole("button", { name: "Reject" }).waitFor();
  await admin.submit("Approve", {}, admin.row("eva"));
  await openObject(manager, "projects", "clinic");
  await manager.tab("Data policy");
  await manager.submit("Name the approvers", { Approvers: "" });
}

async function changeOwnPassword(user) {
  await user.go("#/account");
  user.expected = ["401"];
  await user.submit("Set the password", { "Current password": PASSWORD, "New password": `${PASSWORD} again` });
  await user.main.getByText("Log in with the new password.").waitFor();
}

async function manageProject(admin, browser) {
  await shell("scpctl project create clinic");
  await shell(`echo '${PASSWORD}' | scpctl user create eva --grant clinic=manager --password-file -`);
  try {
    await visit(browser, "manager", "got an approval, and changed her password", async (manager) => {
      await requestApproval(manager, admin);
      await changeOwnPassword(manager);
    });
  } finally {
    await shell("scpctl user delete eva; scpctl project delete clinic");
  }
}

async function enrolOnDemand(operator) {
  await operator.logIn("nuno", PASSWORD);
  await operator.go("#/audit");
  await operator.main.getByRole("table", { name: "Audit log" }).waitFor();

  await operator.go("#/");
  operator.expected = ["403"];
  await shell("scpctl settings set --require-second-factor true");
  const demand = operator.main.getByText("Turn it on to continue.");
  await demand.waitFor();
  await enrol(operator, operator.main.getByText("Two-factor login is on."));
  assert.equal(await demand.count(), 0);
  await operator.press("Continue");
  await operator.page.locator(".shell h1").waitFor();
}

/** An operator reads the audit log, and then has the overview open when the city begins to require a second factor. */
async function requireSecondFactor(admin, browser) {
  await open(admin, "General");
  await admin.press("Change the settings");
  await admin.fill({ "Require two-factor login": true });
  await admin.dialog.getByText(/you have no second factor/i).waitFor();
  await admin.closeForm();

  admin.expected = ["403"];
  await shell(`echo '${PASSWORD}' | scpctl user create nuno --city operator --password-file -`);
  try {
    await visit(browser, "operator", "had to enrol a second factor", enrolOnDemand);
  } finally {
    await shell("scpctl settings set --require-second-factor false; scpctl user delete nuno");
  }
}

async function setPolicy(admin) {
  await openObject(admin, "projects", "library");
  await admin.tab("Data policy");
  await admin.submit("Change the policy", {
    Personal: true,
    Rules: [{ Class: "personal", "Allowed places": "home,eea" }],
  });
  const { rules } = await scpctl("project policy library");
  assert.deepEqual(
    rules.policy.map((it) => it.rule),
    ["personal:home,eea"],
  );
}

async function planMaintenance(admin) {
  await open(admin, "General");
  try {
    await admin.submit("Start the city's maintenance");
    assert.ok((await scpctl("settings show")).maintenance_until);
    await admin.submit("End the city's maintenance");
    assert.ok(!(await scpctl("settings show")).maintenance_until);
  } finally {
    await shell("scpctl maintenance end");
  }
}

export const tasks = [
  { name: "set-mail-relay", run: withSink(setRelay, "scpctl app settings set --mail-relay=") },
  { name: "set-up-alerts", run: withSink(setUpAlerts, "scpctl app settings set --mail-relay=") },
  { name: "set-up-project-alerts", needs: ["add-people"], run: setUpProjectAlerts },
  { name: "set-proxy", run: withSink(setProxy, "scpctl proxy remove") },
  { name: "set-up-acme", run: withSink(setUpAcme, "scpctl app settings set --acme-directory=") },
  { name: "set-domain-and-certificate", needs: ["deploy-zip"], run: setDomainAndCertificate },
  { name: "connect-directory", run: connectDirectory },
  { name: "edit-user", needs: ["add-people"], run: editUser },
  { name: "manage-project", run: manageProject },
  { name: "require-second-factor", isCheck: true, run: requireSecondFactor },
  { name: "set-data-policy", needs: ["add-people"], run: setPolicy },
  { name: "city-maintenance", run: planMaintenance },
];
