//! What a browser sends: the fields of a form, or of an address.

use std::{collections::BTreeMap, time::Duration};

use axum::extract::Request;
use bytes::Bytes;
use http::{Uri, header};
use semel_api::{service::request::RecordName, settle::FILE_BYTES_MAX};
use semel_core::{
    id::{Key, Operation, Position, Principal, RecordId, Tenant},
    limits,
    refusal::{Code, Refusal},
};

/// How long the upload of a file may take.
const UPLOAD_TIME_MAX: Duration = Duration::from_secs(300);
/// Fields of a form with a file. It has one for each value of the file that it asks about.
const UPLOAD_FIELDS_MAX: usize = 4200;

/// Fields by name. Of two with one name neither counts: two readers would read two forms.
#[derive(Debug, Default)]
pub(super) struct Form(BTreeMap<String, Option<String>>, Option<(String, Bytes)>);

impl Form {
    fn parse(bytes: &[u8]) -> Self {
        let mut fields = BTreeMap::new();
        for (name, value) in form_urlencoded::parse(bytes) {
            let value = Some(value.into_owned());
            fields.entry(name.into_owned()).and_modify(|known| *known = None).or_insert(value);
        }
        Self(fields, None)
    }

    /// The fields of an address.
    pub(crate) fn of_query(uri: &Uri) -> Self {
        Self::parse(uri.query().unwrap_or_default().as_bytes())
    }

    /// Whether a request has a form for a body.
    pub(crate) fn is_sent(request: &Request) -> bool {
        let kind = request.headers().get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
        kind.is_some_and(|kind| kind.split(';').next() == Some("application/x-www-form-urlencoded"))
    }

    /// The fields of a form that was sent.
    pub(crate) async fn read(request: Request) -> Result<Self, Refusal> {
        if !Self::is_sent(&request) {
            return Err(Refusal::invalid("the body must be a form (application/x-www-form-urlencoded)"));
        }
        let too_large = || Refusal::new(Code::RequestTooLarge, "the form is too large or its upload was interrupted");
        let whole = axum::body::to_bytes(request.into_body(), limits::CONSOLE_FORM_BYTES_MAX);
        let body = tokio::time::timeout(Duration::from_millis(limits::BODY_IDLE_MS), whole).await;
        Ok(Self::parse(&body.map_err(|_| too_large())?.map_err(|_| too_large())?))
    }

    /// The fields of a `multipart/form-data` form, of which `file` is a file.
    pub(crate) async fn read_with_file(request: Request) -> Result<Self, Refusal> {
        let kind = request.headers().get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
        let boundary =
            multer::parse_boundary(kind.unwrap_or_default()).map_err(|_| semel_api::auth::caller::forbidden())?;
        let read = async {
            // multer takes a whole body for a truncated one if it arrives while the first boundary is being looked for,
            // so it gets the body only when all of it is here.
            let body_max = FILE_BYTES_MAX + limits::CONSOLE_FORM_BYTES_MAX;
            let body = axum::body::to_bytes(request.into_body(), body_max).await.ok()?;
            let sizes = multer::SizeLimit::new().per_field(limits::CONSOLE_FORM_BYTES_MAX as u64);
            let constraints = multer::Constraints::new().size_limit(sizes.for_field("file", FILE_BYTES_MAX as u64));
            let body = axum::body::Body::from(body).into_data_stream();
            let mut parts = multer::Multipart::with_constraints(body, boundary, constraints);
            let (mut form, mut room) = (Self::default(), limits::CONSOLE_FORM_BYTES_MAX);
            for _ in 0..UPLOAD_FIELDS_MAX {
                let Some(part) = parts.next_field().await.ok()? else { return Some(form) };
                let (name, file_name) = (part.name()?.to_owned(), part.file_name().unwrap_or_default().to_owned());
                let bytes = part.bytes().await.ok()?;
                if name == "file" {
                    // A browser sends the field even if no file was chosen. The copy lets go of the rest of the body.
                    let is_chosen = !file_name.is_empty() || !bytes.is_empty();
                    form.1 = is_chosen.then(|| (file_name.chars().take(100).collect(), Bytes::copy_from_slice(&bytes)));
                } else {
                    room = room.checked_sub(name.len() + bytes.len())?;
                    let value = Some(String::from_utf8_lossy(&bytes).into_owned());
                    form.0.entry(name).and_modify(|known| *known = None).or_insert(value);
                }
            }
            None
        };
        tokio::time::timeout(UPLOAD_TIME_MAX, read).await.ok().flatten().ok_or_else(|| {
            let detail = format!("the file is larger than {} MiB, or its upload was interrupted", FILE_BYTES_MAX >> 20);
            Refusal::new(Code::RequestTooLarge, detail)
        })
    }

    /// The name and content of the uploaded file.
    pub(crate) fn file(&self) -> Option<&(String, Bytes)> {
        self.1.as_ref()
    }

    /// A copy of the fields.
    pub(crate) fn without_file(&self) -> Self {
        self.only(|_| true)
    }

    /// A copy of some fields.
    pub(crate) fn only(&self, is_kept: impl Fn(&str) -> bool) -> Self {
        Self(
            self.0
                .iter()
                .filter(|(name, _)| is_kept(name))
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect(),
            None,
        )
    }

    /// The same with this field.
    pub(crate) fn with(mut self, name: &str, value: &str) -> Self {
        self.0.insert(name.to_owned(), Some(value.to_owned()));
        self
    }

    /// Every field with its name.
    pub(crate) fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().filter_map(|(name, value)| Some((name.as_str(), value.as_deref()?)))
    }

    /// The other fields.
    pub(crate) fn without(&self, name: &str) -> Self {
        let mut fields = self.0.clone();
        fields.remove(name);
        Self(fields, None)
    }

    /// A field; empty where there is none.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.0.get(name).and_then(Option::as_deref).unwrap_or_default()
    }

    /// Whether the form has a field, which may be empty.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// A field that is there and not empty.
    pub(crate) fn given(&self, name: &str) -> Option<&str> {
        Some(self.text(name)).filter(|text| !text.is_empty())
    }

    /// A number.
    pub(crate) fn number<N: std::str::FromStr>(&self, name: &str) -> Result<Option<N>, Refusal> {
        let Some(text) = self.given(name) else { return Ok(None) };
        text.trim().parse().map(Some).map_err(|_| Refusal::invalid(format!("{name} must be a whole number")))
    }

    /// The optional operation filter.
    pub(crate) fn operation(&self) -> Result<Option<Operation>, Refusal> {
        self.given("operation").map(Operation::parse).transpose().map_err(|error| Refusal::invalid(error.to_string()))
    }

    /// The forms encoded in the fields whose names start with `prefix`.
    pub(crate) fn nested(&self, prefix: &str) -> impl Iterator<Item = Self> {
        self.0.keys().filter(move |name| name.starts_with(prefix)).map(|name| Self::parse(self.text(name).as_bytes()))
    }

    /// A link to `path` with the `kept` fields of this form and the `added` ones.
    pub(crate) fn link(&self, path: &str, kept: &[&str], added: &[(&str, &str)]) -> String {
        let kept = kept.iter().filter_map(|name| Some((name, self.given(name)?)));
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(kept).extend_pairs(added).finish();
        if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
    }

    /// The version of the record that was looked at.
    pub(crate) fn version(&self) -> Result<Position, Refusal> {
        self.number("version")?.map(Position).ok_or_else(|| Refusal::invalid("version is missing; reload the record"))
    }

    /// The record that is named.
    pub(crate) fn record(&self, tenant: Option<Tenant>) -> Result<RecordName, Refusal> {
        let bad = |field: &'static str| move |error| Refusal::invalid(format!("{field}: {error}"));
        Ok(RecordName {
            tenant,
            principal: Principal::parse(self.text("principal")).map_err(bad("principal"))?,
            operation: Operation::parse(self.text("operation")).map_err(bad("operation"))?,
            key: Key::parse(self.text("key")).map_err(bad("key"))?,
        })
    }
}

/// The address of a page about a record.
pub(super) fn address(path: &str, record: &RecordId) -> String {
    Form::default().link(path, &[], &identity(record))
}

/// A record's name as the value of one field, for [`Form::nested`].
pub(super) fn encoded(record: &RecordId) -> String {
    form_urlencoded::Serializer::new(String::new()).extend_pairs(identity(record)).finish()
}

/// The form fields that name a record.
pub(super) fn identity(record: &RecordId) -> [(&'static str, &str); 4] {
    [
        ("tenant", record.tenant.as_str()),
        ("principal", record.principal.as_str()),
        ("operation", record.operation.as_str()),
        ("key", record.key.as_str()),
    ]
}

#[cfg(test)]
mod tests {
    use std::{collections::VecDeque, convert::Infallible, task::Poll};

    use proptest::prelude::*;

    use super::*;

    const UPLOAD: &str = "--b\r\nContent-Disposition: form-data; name=\"rows\"\r\n\r\n1\r\n\
        --b\r\nContent-Disposition: form-data; name=\"file\"; filename=\"a.csv\"\r\n\r\nid\r\npo_1\r\n--b--\r\n";

    /// Reads a body that arrives in pieces of these lengths, and then whole. A length of 0 is a pause.
    fn upload(body: impl Into<Bytes>, lengths: &[usize]) -> Result<Form, Refusal> {
        let (mut rest, mut lengths) = (body.into(), VecDeque::from(lengths.to_vec()));
        let pieces = futures_util::stream::poll_fn(move |context| match lengths.pop_front().unwrap_or(usize::MAX) {
            0 => {
                context.waker().wake_by_ref();
                Poll::Pending
            }
            _ if rest.is_empty() => Poll::Ready(None),
            length => Poll::Ready(Some(Ok::<_, Infallible>(rest.split_to(length.min(rest.len()))))),
        });
        let request = Request::builder().header(header::CONTENT_TYPE, "multipart/form-data; boundary=b");
        let request = request.body(axum::body::Body::from_stream(pieces)).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(Form::read_with_file(request))
    }

    proptest! {
        #[test]
        fn an_upload_is_read_however_it_arrives(lengths in prop::collection::vec(prop_oneof![Just(0), 1..40usize], 0..8)) {
            let form = upload(UPLOAD, &lengths).unwrap();
            prop_assert_eq!(form.text("rows"), "1");
            prop_assert_eq!(form.file(), Some(&("a.csv".to_owned(), Bytes::from("id\r\npo_1"))));
        }
    }

    #[test]
    fn an_upload_that_is_cut_short_is_refused() {
        for length in 0..UPLOAD.len() - "\r\n".len() {
            assert_eq!(upload(&UPLOAD[..length], &[]).unwrap_err().code, Code::RequestTooLarge, "{length}");
        }
    }

    #[test]
    fn an_uploaded_file_has_a_size_limit() {
        let with_file = |bytes: usize| upload(UPLOAD.replace("id\r\npo_1", &"x".repeat(bytes)), &[]);
        assert_eq!(with_file(FILE_BYTES_MAX).unwrap().file().unwrap().1.len(), FILE_BYTES_MAX);
        for excess in [1, limits::CONSOLE_FORM_BYTES_MAX] {
            assert_eq!(with_file(FILE_BYTES_MAX + excess).err().map(|error| error.code), Some(Code::RequestTooLarge));
        }
    }

    #[test]
    fn of_two_fields_with_one_name_neither_counts() {
        let form = Form::parse(b"a=1&b=x+y%26&a=2&c=");
        assert_eq!((form.text("a"), form.text("b"), form.given("c"), form.given("d")), ("", "x y&", None, None));
    }
}
