//! The sentences of this crate that reach users.

scp_model::catalogue! {
    certificate_names_no_host_browsers() = "the certificate names no host: browsers require a subject alternative name (SAN), so request one that has it";
    private_key_damaged_or_unsupported() = "the private key is damaged or of an unsupported type: use RSA with 2048 to 4096 bits, ECDSA P-256 or P-384, or Ed25519";
    private_key_does_not_belong() = "the private key does not belong to the certificate: use the key with which the certificate was requested";
    certificate_file_damaged_or_incomplete() = "the certificate file is damaged or incomplete: it is not valid PEM";
    certificate_file_has_no_begin() = "the certificate file has no \"BEGIN CERTIFICATE\" block: convert it to PEM, with `openssl x509 -inform der`, `openssl pkcs7 -print_certs` or `openssl pkcs12 -nodes`";
    private_key_protected_by_passphrase() = "the private key is protected by a passphrase: remove it with `openssl pkey -in KEY_FILE -out plain.key`";
    key_file_has_no_complete() = "the key file has no complete \"BEGIN PRIVATE KEY\" block in PEM";
    certificate_in_file_damaged(error) = "a certificate in the file is damaged: {error}";
}
