//! What is wrong with a value that a user gave.

scp_model::catalogue! {
    has_no_beginning() = "it has no beginning";
    begins_with_mailto_or_https() = "it begins with mailto: or https://";
    one_mail_address_nothing_else() = "it is one mail address and nothing else; add another alert for each further one";
    has_no_write_as_mailto(text) = "{text} has no @: write it as mailto:ops@town.example";
    before_nobody_name(who) = "{who} before the @ is nobody's name";
    after_no_name_mail_server(domain) = "{domain} after the @ is no name of a mail server";
    everybody_on_way_could_read() = "everybody on the way could read it";
    no_address_like_smtp_mail(error) = "it is no address like smtp://mail.town.example: {error}";
    names_no_server_write_as() = "it names no server: write it as smtp://mail.town.example";
    begins_with_mail_server_with(other) = "it begins with {other}:, and a mail server's with smtp:// or smtps://";

    recovery_code_has_letters_digits(characters, value) = "a recovery code has {characters} letters and digits; this has {value}";
    recovery_code_has_typing_mistake() = "the recovery code has a typing mistake";

    holds_private_key_which_stays() = "it holds a private key, which stays with you";
    holds_keys_create_one_keypair(detail) = "it holds {detail} keys: create one keypair for each";
    key_in_format_which_ssh(detail) = "it is a key in the format {detail}, which SSH does not read";
    begins_with_where_public_key(detail) = "it begins with {detail}, where a public key is one line: its type, the key in base64, a comment";
    key_in_damaged_cut_short() = "the key in it is damaged: it is cut short, or a letter is wrong";
    rsa_key_bits_too_short(detail, rsa_bits_min) = "an RSA key of {detail} bits is too short: servers accept none below {rsa_bits_min}";
    give_file_ends_in_pub() = "give the file that ends in .pub, for example ~/.ssh/id_ed25519.pub";

    ended_on(what, day) = "{what} ended on {day}";
}
