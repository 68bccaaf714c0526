//! Columns whose names suggest personal data, in English, Portuguese, Spanish and Greek.

use scp_model::{Text, texts as terms};

use crate::texts;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Category {
    /// The categories of article 9 of the GDPR.
    Special,
    Email,
    IpAddress,
    IdentityNumber,
    Name,
    Telephone,
    PostalAddress,
    BirthOrOrigin,
    BankAccount,
}

impl Category {
    /// Names a column of this category, as in `nif (identity number)`.
    pub fn label(self, column: &str) -> Text {
        let category = match self {
            Self::Name => return terms::name(&column),
            Self::Special => texts::special_category(),
            Self::Email => texts::e_mail_address(),
            Self::IpAddress => texts::ip_address(),
            Self::IdentityNumber => texts::identity_number(),
            Self::Telephone => texts::telephone_number(),
            Self::PostalAddress => texts::postal_address(),
            Self::BirthOrOrigin => texts::birth_or_origin(),
            Self::BankAccount => texts::bank_account(),
        };
        terms::remark(&column, &category)
    }
}

/// Categories of personal data, each with its search terms. A term matches one whole word of a column name,
/// or several consecutive words concatenated.
const CATEGORIES: [(Category, &str); 9] = [
    (
        Category::Special,
        "diagnosis disability illness medical allergies bloodtype religion ethnicity biometric criminalrecord \
         diagnostico deficiencia doenca saude religiao etnia discapacidad minusvalia enfermedad salud \
         διαγνωση αναπηρια υγεια υγειας θρησκευμα θρησκεια diagnosi anapiria ygeia thriskevma",
    ),
    (Category::Email, "email correo correio"),
    (Category::IpAddress, "ip ipaddress ipaddr remoteaddr"),
    (
        Category::IdentityNumber,
        "ssn passport nationalid idcard taxid taxnumber socialsecurity nino nif niss cpf contribuinte cartaocidadao \
         passaporte dni nie pasaporte seguridadsocial αφμ αμκα αδτ ταυτοτητα ταυτοτητας διαβατηριο afm amka adt taftotita",
    ),
    (
        Category::Name,
        "firstname lastname surname fullname givenname familyname middlename realname forename maidenname fname lname \
         apelido sobrenome nomecompleto primeironome apellido apellidos nombrecompleto \
         επωνυμο επιθετο ονοματεπωνυμο πατρωνυμο μητρωνυμο eponymo eponimo epitheto onomateponymo patronymo patronimo",
    ),
    (
        Category::Telephone,
        "phone telephone tel cellphone mobile telefone telemovel celular telefono movil τηλεφωνο κινητο tilefono kinito",
    ),
    (
        Category::PostalAddress,
        "address street postcode postalcode zipcode morada endereco codigopostal direccion domicilio \
         διευθυνση οδος diefthinsi diefthynsi dieuthinsi dieythynsi",
    ),
    (
        Category::BirthOrOrigin,
        "birth birthday birthdate dob gender sex nationality nascimento sexo nacionalidade nacimiento nacionalidad \
         γεννηση γεννησης φυλο υπηκοοτητα gennisi gennisis fylo",
    ),
    (Category::BankAccount, "iban creditcard cardnumber bankaccount nib contabancaria cuentabancaria ιβαν"),
];
/// Words for "name". They count as personal data only in a table that has other personal data.
const NAMES: [&str; 5] = ["name", "nome", "nombre", "ονομα", "onoma"];
/// A column whose name has one of these words holds no personal data: it is metadata, or is about a machine.
const OTHERS: &str = "is has use show hide send allow enable enabled notify sent verified confirmed authenticated count \
    token template subject body format type status server host mac web url smtp expires date time at label pref";

/// Splits a name such as `userEmail2` or `Data de Nascimento` into words, without accents.
pub(super) fn words(name: &str) -> Vec<String> {
    const COMBINING_ACCENTS: std::ops::RangeInclusive<char> = '\u{300}'..='\u{36f}';

    let mut spaced = String::new();
    let mut was_lower = false;
    for letter in name.chars().filter(|c| !COMBINING_ACCENTS.contains(c)) {
        if letter.is_uppercase() && was_lower {
            spaced.push(' ');
        }
        was_lower = letter.is_lowercase();
        spaced.extend(letter.to_lowercase().map(without_accent));
    }

    let words = spaced.split(|c: char| !c.is_alphabetic());
    words.filter(|word| !["", "de", "do", "da", "of"].contains(word)).map(str::to_owned).collect()
}

fn without_accent(letter: char) -> char {
    const ACCENTED: &str = "áàâãäéèêíìóòôõúùüçñάέήίϊΐόύϋώς";
    const PLAIN: &str = "aaaaaeeeiioooouuucnαεηιιιουυωσ";

    let mut pairs = ACCENTED.chars().zip(PLAIN.chars());
    pairs.find(|(accented, _)| *accented == letter).map_or(letter, |(_, plain)| plain)
}

pub(super) fn is_name(column: &str) -> bool {
    matches!(&words(column)[..], [word] if NAMES.contains(&&**word))
}

pub(super) fn category(column: &str) -> Option<Category> {
    static TERMS: std::sync::LazyLock<Vec<Vec<String>>> =
        std::sync::LazyLock::new(|| CATEGORIES.iter().map(|(_, terms)| words(terms)).collect());

    let words = words(column);
    // A term may span up to three consecutive words, as in `first_name`.
    let runs: Vec<String> =
        (1..=3).flat_map(|length| words.windows(length).map(<[String]>::concat)).collect();
    let position = TERMS.iter().position(|terms| runs.iter().any(|run| terms.contains(run)))?;
    let category = CATEGORIES[position].0;

    let is_other = |word: &String| match &**word {
        "date" | "at" if category == Category::BirthOrOrigin => false,
        "type" | "status" | "has" if category == Category::Special => false,
        "id" => category != Category::IdentityNumber,
        word => OTHERS.split_whitespace().any(|other| other == word),
    };
    (!words.iter().any(is_other)).then_some(category)
}
