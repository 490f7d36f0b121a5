//! Encryption at rest, for runs with the fault `key_rotation`.

use std::{collections::BTreeMap, io::Write, rc::Rc, sync::Arc, time::Duration};

use rand::{RngExt, seq::IteratorRandom};
use semel_core::id::{LineageId, Tenant};
use semel_records::{
    codec::Logged,
    data::{Command, Sealed, Wrapped},
};
use semel_storage::encryption::{
    Cipher, Field, Subject,
    cipher::{Holder, Kind},
    key::Key,
    key_file::KeyFile,
};
use serde_json::json;
use tempfile::NamedTempFile;

use super::{
    host::{ADMIN_PORT, Slot},
    net::SimNet,
    operator, trace,
};
use crate::{fault::FaultKind, log::Step, orders::TENANT, workload::Setting};

const KEYS: &str = r#"
[[key]]
id = 1
key = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE="
[[key]]
id = 2
key = "AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI="
"#;

/// Nodes read their keys from the real file system, not from their simulated disks.
pub fn key_file() -> NamedTempFile {
    let mut file = NamedTempFile::new().expect("the temporary directory is writable");
    file.write_all(KEYS.as_bytes()).expect("the key file is writable");
    file
}

/// Rotates the key-encryption key and the shop's data key. Other tenants keep theirs, because the witness compares
/// their ciphertexts.
pub async fn rotate_keys(setting: Rc<Setting>, net: SimNet, slots: Vec<Rc<Slot>>) {
    let mut rng = setting.options.rng("key rotation");
    let mean_ms = 60_000 / u64::from(setting.options.rate(FaultKind::KeyRotation));
    while (setting.is_faulty)() {
        let node = slots.iter().filter(|slot| slot.is_member.get()).choose(&mut rng).expect("a member exists").id;
        let body = match rng.random_range(1..=4) {
            id @ 1..=2 => json!({"to": id}),
            _ => json!({"data": true, "tenant": TENANT}),
        };
        let address = format!("n{node}:{ADMIN_PORT}");
        let answer = operator::ask(&net, &address, "POST /v1/admin/keys/rotate", &body.to_string()).await;
        trace::tell(|| format!("rotate {body}: {answer:?}"));
        if answer.is_ok_and(|answer| answer.is_ok()) {
            setting.fired.hit(FaultKind::KeyRotation);
        }
        tokio::time::sleep(Duration::from_millis(rng.random_range(0..=2 * mean_ms))).await;
    }
}

/// Decrypts the identity in each claim that was not refused, so that the checks can name its record.
pub fn with_plain_ids(mut steps: Vec<Step>) -> Vec<Step> {
    let mut keys = LoggedKeys::default();
    let commands = steps.iter_mut().flat_map(|step| &mut step.commands);
    for (command, _) in commands.filter(|(_, applied)| applied.answer.is_ok()) {
        keys.learn(command);
        let mut typed = command.command();
        if let Command::Claim(request) | Command::Cancel(request, _) | Command::LateReport(request, _) = &mut typed
            && request.claim.id.key_id != 0
        {
            let claim = request.claim.to_mut();
            let mut ciphers = keys.ciphers[&(claim.record.tenant.clone(), claim.id.key_id)].iter();
            let id = ciphers.find_map(|one| one.open(Field::Id, Subject::Record(claim.record.record), &claim.id).ok());
            claim.id = Sealed::plain(id.expect("a claim is encrypted for the record that it is addressed to"));
            *command = Arc::new(typed.into());
        }
    }
    steps
}

/// Every tenant key in the log. There may be several for one purpose: two nodes can open a tenant at once, and a restore
/// forgets keys.
#[derive(Default)]
struct LoggedKeys {
    lineage_id: LineageId,
    roots: BTreeMap<Tenant, Vec<Key>>,
    ciphers: BTreeMap<(Tenant, u32), Vec<Cipher>>,
}

impl LoggedKeys {
    fn learn(&mut self, command: &Logged) {
        let Some(command) = command.admin_command() else { return };
        match command {
            Command::SealedInit(sealed) => self.lineage_id = sealed.init.lineage_id,
            Command::SealedTenantOpened(sealed) => {
                let (tenant, file) = (&sealed.opened.tenant, KeyFile::parse(KEYS.as_bytes()).expect("it is valid"));
                let outer = file.key(sealed.root.wrapping_id).expect("nodes have no other keys");
                let root = self.decrypt(tenant, Kind::Root, &sealed.root, outer);
                self.roots.entry(tenant.clone()).or_default().extend(root);
                self.add_data_key(tenant, 1, &sealed.data_key);
            }
            Command::DataKeyAdded(added) => {
                let tenant = added.of.as_ref().expect("the cluster's own data key is not rotated");
                self.add_data_key(tenant, added.key.id, &added.key.key);
            }
            _ => {}
        }
    }

    fn add_data_key(&mut self, tenant: &Tenant, id: u32, wrapped: &Wrapped) {
        let key = self.roots[tenant].iter().find_map(|root| self.decrypt(tenant, Kind::Data(id), wrapped, root));
        let key = key.expect("a data key is wrapped by its tenant's root key");
        let cipher = Cipher::new(self.lineage_id, Some(tenant.clone()), id, [(id, key)], Arc::default());
        self.ciphers.entry((tenant.clone(), id)).or_default().push(cipher);
    }

    fn decrypt(&self, tenant: &Tenant, kind: Kind, wrapped: &Wrapped, outer: &Key) -> Option<Key> {
        Holder { lineage_id: self.lineage_id, tenant: Some(tenant) }.unwrap(kind, wrapped, outer).ok()
    }
}
