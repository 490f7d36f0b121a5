//! Records as CSV. With its `verdict` column filled in, an export is a file of verdicts.

use std::collections::BTreeSet;

use semel_core::id::Time;

use super::{Held, cell::protect};

/// Label names that get a column.
const LABEL_COLUMNS_MAX: usize = 100;
/// The last five of the first ten are for the user.
const COLUMNS: &str = "key operation principal reason since verdict outcome_status outcome_content_type outcome_body \
                       evidence downstream_key downstream_uuid service state version exported_at \
                       step_of_operation step_of_key";

/// Writes the records. `listed_at` must not be later than the start of the listing.
pub fn export(records: &[Held], listed_at: Time) -> Vec<u8> {
    let labels: BTreeSet<&String> = records.iter().flat_map(|record| record.labels.keys()).collect();
    let labels: Vec<&String> = labels.into_iter().take(LABEL_COLUMNS_MAX).collect();
    // Without a byte-order mark, Excel assumes the system's code page.
    let mut writer = csv::Writer::from_writer("\u{feff}".as_bytes().to_vec());
    let mut write = |cells: Vec<String>| writer.write_record(cells).expect("rows of one length are written to memory");
    let label_columns = labels.iter().map(|name| protect(&format!("label.{name}")));
    let has_inner = records.iter().any(|record| record.outer_call.is_some());
    write(
        COLUMNS
            .split(' ')
            .chain(has_inner.then_some("outer_call_key"))
            .map(str::to_owned)
            .chain(label_columns)
            .collect(),
    );
    let listed_at = listed_at.text();
    for record in records {
        let (id, since, version) = (&record.id, record.since.text(), record.version.to_string());
        let mut cells = [id.key.as_str(), id.operation.as_str(), id.principal.as_str(), &record.reason, &since]
            .map(protect)
            .to_vec();
        cells.resize(10, String::new());
        // No spreadsheet takes these two for anything but text, and they are looked up in other files.
        cells.extend([record.downstream_key.clone(), record.downstream_uuid()]);
        cells.extend([&record.service, &record.state, &version, &listed_at].map(|text| protect(text)));
        let request = record.request.as_ref().map(|request| [request.operation.as_str(), request.key.as_str()]);
        cells.extend(request.unwrap_or_default().map(protect));
        cells.extend(has_inner.then(|| protect(record.outer_call.as_ref().map_or("", |outer| outer.key.as_str()))));
        cells.extend(labels.iter().map(|name| record.labels.get(*name).map(|text| protect(text)).unwrap_or_default()));
        write(cells);
    }
    writer.into_inner().expect("memory can be flushed")
}
