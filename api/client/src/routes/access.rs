//! The routes of logins, tokens, users and approvals.

routes! {
    tag: "access";

    /// Log in: a user's name and password for an access token.
    login(): post "/v1/tokens", body: TokenRequestWithCode, security(()) => 201: Token;

    /// The caller's identity as the server sees it.
    whoami(): get "/v1/whoami" => 200: Whoami, fn whoami();

    /// List API tokens: the caller's own, and for administrators and auditors those of all users.
    list_api_tokens(): get "/v1/api-tokens", query: ListQuery
        => 200: List<ApiToken>, fn list_api_tokens(query);

    /// Create an API token for a client. The token appears only in this response.
    create_api_token(): post "/v1/api-tokens", body: ApiTokenCreate => 201: ApiTokenCreated;

    /// An API token, without its secret.
    get_api_token(token: &str = ID_OR_NAME): get "/v1/api-tokens/{token}" => 200: ApiToken;

    /// Set or remove labels of an API token.
    label_api_token(token: &str = ID_OR_NAME): patch "/v1/api-tokens/{token}", body: LabelsChange
        => 200: ApiToken;

    /// Resume an API token that a reset of its owner's password has suspended.
    resume_api_token(token: &str = ID_OR_NAME): post "/v1/api-tokens/{token}/resume"
        => 200: ApiToken, fn resume_api_token();

    /// Revoke an API token: it is refused from then on, everywhere.
    revoke_api_token(token: &str = ID_OR_NAME): delete "/v1/api-tokens/{token}" => 204, fn revoke_api_token();

    /// The console's host name and its certificate.
    show_console_certificate(): get "/v1/console-certificate" => 200: Certificate, fn console_certificate();

    /// Set the certificate that the API's port serves to clients that ask for this host name.
    set_console_certificate(): put "/v1/console-certificate", body: ConsoleCertificateSet
        => 200: Certificate, fn set_console_certificate(&body);

    /// Remove the console's certificate. All clients get a certificate of the city's CA again.
    delete_console_certificate(): delete "/v1/console-certificate" => 204, fn delete_console_certificate();

    /// Log in from a browser. The response sets the session's cookie.
    create_session(): post "/v1/session", body: SessionCreate, security(()) => 201: Session;

    /// The session of the request's cookie.
    show_session(): get "/v1/session" => 200: Session;

    /// Log out: every node refuses the session, and ends its streams.
    delete_session(): delete "/v1/session"
        => 204 | 202: LogoutPending ("ended on this node; the others follow when there is a quorum");

    /// Log out: every node refuses the request's access token.
    delete_token(): delete "/v1/tokens" => 204, fn logout();

    /// The OpenID providers that the login page offers.
    list_login_methods(): get "/v1/login-methods", security(()) => 200: LoginMethods, fn login_methods();

    /// Approve a command-line login as the user of this browser session.
    approve_login(): post "/v1/session/approve", body: LoginApproval => 200: LoginCode;

    /// Exchange the code of an approved login for an access token.
    exchange_login(): post "/v1/tokens/exchange", body: LoginExchange, security(())
        => 201: Token, fn exchange_login(&body);
}

routes! {
    tag: "approvals";

    /// The two-person rule that applies to a project; without a project, the city's.
    show_two_person_rule(): get "/v1/two-person-rule", query: OneQuery
        => 200: TwoPersonRule, fn get_two_person_rule(project);

    /// Name the approvers of a project or of the city, or switch the rule off. A change needs approval under the present rule.
    set_two_person_rule(): put "/v1/two-person-rule", query: OneQuery, body: TwoPersonRuleSet
        => 200: TwoPersonRule, fn set_two_person_rule(project, &body);

    /// The open requests, approvals and emergency accesses that the caller may see.
    list_approvals(): get "/v1/approvals" => 200: List<Approval>, fn list_approvals();

    /// Request access to a project's data as an administrator, or take it in an emergency.
    request_access(): post "/v1/approvals", body: AccessRequest => 200: Approval, fn request_access(&body);

    /// Agree to a request, as one of the rule's approvers. It needs a login, not an API token.
    approve_request(number: &str = "the request's number"): post "/v1/approvals/{number}/approve"
        => 200: Approval;

    /// Reject or withdraw a request, or end an approval or an emergency access.
    close_request(number: &str = "the request's number"): delete "/v1/approvals/{number}" => 204;
}

routes! {
    tag: "users";

    /// What administrators have registered through OpenStack's identity service, without the blobs of policies and credentials.
    show_directory(): get "/v1/directory" => 200: Directory, fn directory();

    /// The directories whose people can log in.
    list_login_directories(): get "/v1/directories" => 200: LoginDirectories, fn login_directories();

    /// One directory.
    show_login_directory(name: &str = "the directory's name"): get "/v1/directories/{name}"
        => 200: LoginDirectory, fn login_directory();

    /// Add an LDAP directory or an OpenID provider, after a test of the connection.
    add_login_directory(name: &str = "the directory's name"):
        put "/v1/directories/{name}", body: DirectorySettings
        => 200: LoginDirectory, fn add_login_directory(&body);

    /// Change the given settings of a directory. A new mapping applies immediately.
    change_login_directory(name: &str = "the directory's name"):
        patch "/v1/directories/{name}", body: DirectorySettings
        => 200: LoginDirectory, fn change_login_directory(&body);

    /// Remove a directory. Its users are disabled, and lose their sessions and API tokens.
    remove_login_directory(name: &str = "the directory's name"): delete "/v1/directories/{name}"
        => 204, fn remove_login_directory();

    /// Test a directory step by step from this server, and optionally look up a person.
    test_login_directory(name: &str = "the directory's name"):
        post "/v1/directories/{name}/test", body: DirectoryTestRequest
        => 200: DirectoryTest, fn test_login_directory(&body);

    /// A new secret for an authenticator. Nothing changes until it is enabled.
    offer_totp(user: &str = ID_OR_NAME): post "/v1/users/{user}/totp" => 200: TotpOffer, fn offer_totp();

    /// Enable TOTP: every login of the user needs a code from now on. Only this response has the recovery codes.
    enable_totp(user: &str = ID_OR_NAME): put "/v1/users/{user}/totp", body: TotpEnable
        => 200: User, fn enable_totp(&body);

    /// Disable TOTP: one's own, or as an administrator anybody's.
    disable_totp(user: &str = ID_OR_NAME): delete "/v1/users/{user}/totp" => 200: User, fn disable_totp();

    /// The users of the city. With `project`, those who have a role in that project, which its managers may list too.
    list_users(): get "/v1/users", query: ListQuery => 200: List<User>, fn list_users(query);

    /// One user.
    show_user(user: &str = ID_OR_NAME): get "/v1/users/{user}" => 200: User, fn get_user();

    /// Create a user.
    create_user(): post "/v1/users", body: UserCreate => 201: User, fn create_user(&body with id);

    /// Change a user's city roles or labels, enable or disable them, or end their access tokens. Absent fields
    /// keep their values.
    update(user: &str = ID_OR_NAME): patch "/v1/users/{user}", body: UserUpdate
        => 200: User, fn update_user(&body);

    /// Delete a user. The city keeps at least one enabled admin.
    delete_user(user: &str = ID_OR_NAME): delete "/v1/users/{user}" => 204, fn delete_user();

    /// Set a new password. This revokes all access tokens of the user. Setting another user's also suspends their API tokens and S3 keys.
    set_password(user: &str = ID_OR_NAME): put "/v1/users/{user}/password", body: PasswordSet
        => 200: User, fn set_password(&body);

    /// Set a user's role in a project, replacing the previous one.
    set_grant(user: &str = ID_OR_NAME, project: &str = PROJECT):
        put "/v1/users/{user}/grants/{project}", body: GrantSet
        => 200: User;

    /// Take away a user's role in a project.
    remove_grant(user: &str = ID_OR_NAME, project: &str = PROJECT): delete "/v1/users/{user}/grants/{project}"
        => 200: User, fn remove_grant();
}
