//! Reads a form's short answer as it passes, because many applications report a fatal error with status 200.

use std::io::Read;

use flate2::bufread::GzDecoder;
use hyper::{Response, StatusCode, body::Body, header};
use scp_model::verdict::{error_text, traffic::Answer};

/// A longer answer counts as a page. This bounds the memory and the time that a request costs.
const BYTES_MAX: usize = 16 << 10;

pub(super) struct FormAnswer {
    is_gzip: bool,
    /// `None` once the body is too long.
    body: Option<Vec<u8>>,
}

impl FormAnswer {
    /// `None` if the head of a `POST`'s response shows that its body is not worth reading.
    pub fn of(response: &Response<impl Body>) -> Option<Self> {
        let headers = response.headers();
        let media_type = headers.get(header::CONTENT_TYPE)?.as_bytes();
        let is_text = media_type.starts_with(b"text/html") || media_type.starts_with(b"text/plain");
        let encoding = headers.get(header::CONTENT_ENCODING);
        let is_gzip = encoding.is_some_and(|encoding| encoding == "gzip");
        let is_readable = is_text && (is_gzip || encoding.is_none());

        let body = response.body();
        let may_be_short = !body.is_end_stream() && body.size_hint().lower() <= BYTES_MAX as u64;
        let is_wanted = response.status() == StatusCode::OK && is_readable && may_be_short;
        is_wanted.then_some(Self { is_gzip, body: Some(Vec::new()) })
    }

    pub fn add(&mut self, data: &[u8]) {
        self.body.take_if(|body| body.len() + data.len() > BYTES_MAX);
        if let Some(body) = &mut self.body {
            body.extend_from_slice(data);
        }
    }

    /// Judges the complete body.
    pub fn answer(self) -> Answer {
        let text = if self.is_gzip { self.body.as_deref().and_then(unpack) } else { self.body };
        let is_error = text.is_some_and(|text| error_text(&String::from_utf8_lossy(&text)).is_some());
        if is_error { Answer::ErrorText } else { Answer::Status(StatusCode::OK.as_u16()) }
    }
}

/// `None` if the text is too long, or damaged.
fn unpack(packed: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    GzDecoder::new(packed).take(BYTES_MAX as u64 + 1).read_to_end(&mut text).ok()?;
    (text.len() <= BYTES_MAX).then_some(text)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use flate2::{Compression, bufread::GzEncoder};
    use http_body_util::Full;

    use super::*;

    const OK: Answer = Answer::Status(200);
    const FATAL: &str =
        "<b>Fatal error</b>:  Uncaught Error in <b>/app/send.php</b> on line <b>3</b><br />\n";
    const HTML: (&str, &str) = ("content-type", "text/html; charset=UTF-8");

    fn judge(headers: &[(&str, &str)], body: &[u8]) -> Option<Answer> {
        let mut response = Response::builder();
        for (name, value) in headers {
            response = response.header(*name, *value);
        }
        let response = response.body(Full::new(Bytes::copy_from_slice(body))).unwrap();

        let mut form = FormAnswer::of(&response)?;
        body.chunks(7).for_each(|piece| form.add(piece));
        Some(form.answer())
    }

    fn judge_packed(text: &str) -> Option<Answer> {
        let mut packed = Vec::new();
        GzEncoder::new(text.as_bytes(), Compression::fast()).read_to_end(&mut packed).unwrap();
        judge(&[HTML, ("content-encoding", "gzip")], &packed)
    }

    #[test]
    fn an_errors_text_is_told_from_a_forms_ordinary_answers() {
        let forum = format!("<html><h1>Your question</h1>{FATAL}<a>Edit</a></html>");
        for (text, expected) in [
            (FATAL, Answer::ErrorText),
            ("SQLSTATE[42S02]: Base table or view not found", Answer::ErrorText),
            ("Error: wrong user name or password", OK),
            ("<p class=error>Please enter your postcode.</p>", OK),
            (forum.as_str(), OK),
        ] {
            assert_eq!(judge(&[HTML], text.as_bytes()), Some(expected), "{text}");
            assert_eq!(judge_packed(text), Some(expected), "{text}");
        }
    }

    #[test]
    fn long_and_other_answers_are_not_read() {
        let long = " ".repeat(BYTES_MAX) + FATAL;
        assert_eq!(judge(&[HTML], long.as_bytes()), None);
        assert_eq!(judge_packed(&long), Some(OK));
        assert_eq!(judge(&[HTML, ("content-encoding", "br")], FATAL.as_bytes()), None);
        assert_eq!(judge(&[("content-type", "application/pdf")], FATAL.as_bytes()), None);

        let mut streamed = FormAnswer { is_gzip: false, body: Some(Vec::new()) };
        streamed.add(long.as_bytes());
        streamed.add(FATAL.as_bytes());
        assert_eq!(streamed.answer(), OK);
    }
}
