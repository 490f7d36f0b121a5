//! A backup that is streamed into a node which is in no cluster, and becomes its state. `POST /v1/admin/restore`: one line of
//! JSON, `{"nodes", "bytes", "sha256", "gap_end"?, "no_gap"?, "keyring_bytes"?, "close_missing"?, "trust_receipts"?}`, a line feed,
//! so many bytes of a key ring, and the bytes of the backup's parts, joined. The query `clock=MS` has the sender's Unix time.

use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc};

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use semel_core::{
    id::{ClusterId, NodeId, Time},
    json::{Fields, Json},
    limits,
    refusal::{Code, Refusal},
};
use semel_raft::{
    Addresses, Consensus, FormError, restore,
    restore::{FirstCommand, Gap, Incoming, failed},
};
use semel_records::{
    data::{Feature, Globals, Sealed},
    driver::MemoryState,
    rules::State,
};
use semel_runtime::{
    blocking_pool,
    clock::{Clock, Monotonic},
    entropy,
    task::spawn,
};
use semel_storage::{
    backup::{
        BackupError,
        manifest::{parse_digest, parse_time},
        ring::Ring,
        ring_merge::RingMerge,
        verify::{Content, check_rows},
    },
    disk::{Disk, Mode},
    encryption::{EncryptionError, Field, Subject},
    progress::Jobs,
    store::{
        engine::{EngineCause, EngineError},
        snapshot::read::SnapshotRows,
    },
};
use sha2::{Digest, Sha256};
use tokio::sync::Mutex;

/// Restores into this node, one at a time.
pub(super) struct Restores {
    consensus: Consensus,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    clock: Arc<dyn Clock>,
    node_id: NodeId,
    under_way: Arc<Mutex<()>>,
}

/// What stands in front of the bytes.
struct Head {
    nodes: BTreeMap<NodeId, Addresses>,
    bytes: u64,
    sha256: [u8; 32],
    gap: Gap,
    confirmed_time: Option<Time>,
    ring_bytes: u64,
    close_missing: bool,
    trust_receipts: bool,
    ring: Option<Ring>,
}

impl Head {
    fn parse(line: &[u8]) -> Result<Self, Refusal> {
        let invalid = |error: &dyn std::fmt::Display| Refusal::invalid(error.to_string());
        let json = Json::parse(line).map_err(|error| invalid(&error))?;
        let mut fields = Fields::new(json).map_err(|error| invalid(&error))?;
        let nodes = super::operating::nodes_of(&mut fields)?;
        let bytes = fields.u64_text("bytes").map_err(|error| invalid(&error))?;
        let sha256 = fields.string("sha256").map_err(|error| invalid(&error))?;
        let sha256 =
            parse_digest(&sha256).ok_or_else(|| Refusal::invalid("sha256 must be 64 lower-case hex digits"))?;
        let gap_end = fields.opt_string("gap_end").map_err(|error| invalid(&error))?;
        let no_gap = fields.opt_bool("no_gap").map_err(|error| invalid(&error))?.unwrap_or(false);
        let ring_bytes = fields.opt_u64_text("keyring_bytes").map_err(|error| invalid(&error))?.unwrap_or(0);
        let close_missing = fields.opt_bool("close_missing").map_err(|error| invalid(&error))?.unwrap_or(false);
        let trust_receipts = fields.opt_bool("trust_receipts").map_err(|error| invalid(&error))?.unwrap_or(false);
        let confirmed_time = fields.opt_string("confirm_time").map_err(|error| invalid(&error))?;
        let time = |text: String| parse_time(&text).ok_or_else(|| invalid(&"confirm_time must be an RFC 3339 time"));
        let confirmed_time = confirmed_time.map(time).transpose()?;
        fields.finish().map_err(|error| invalid(&error))?;
        if ring_bytes > limits::KEY_RING_BYTES_MAX {
            return Err(Refusal::invalid("keyring_bytes is too large for a key ring"));
        }
        let gap = match (gap_end, no_gap) {
            (Some(_), true) => return Err(Refusal::invalid("gap_end and no_gap can't both be set")),
            (None, true) if trust_receipts => {
                return Err(Refusal::invalid("trust_receipts and no_gap can't both be set"));
            }
            (None, true) => Gap::None,
            (None, false) => Gap::Unknown,
            (Some(end), false) => {
                let end = parse_time(&end);
                Gap::EndedBy(end.ok_or_else(|| Refusal::invalid("gap_end must be an RFC 3339 time"))?)
            }
        };
        Ok(Self { nodes, bytes, sha256, gap, confirmed_time, ring_bytes, close_missing, trust_receipts, ring: None })
    }
}

fn broke_off() -> Refusal {
    Refusal::invalid("the backup upload was interrupted; nothing was restored")
}

impl Restores {
    pub(super) fn new(
        consensus: Consensus,
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        clock: Arc<dyn Clock>,
        node_id: NodeId,
    ) -> Arc<Self> {
        Arc::new(Self { consensus, disk, dir, clock, node_id, under_way: Arc::default() })
    }

    /// Takes a backup in and forms a cluster from it. Broken off, nothing of it is left. Once all of it is here, whoever
    /// sent it may go away: it is carried through all the same.
    pub(super) async fn restore(
        self: &Arc<Self>,
        body: Body,
        actor: &str,
        senders_clock: Option<Time>,
    ) -> Result<Json, Refusal> {
        let busy = |_| Refusal::new(Code::WrongState, "another restore into this node is in progress");
        let alone = Arc::clone(&self.under_way).try_lock_owned().map_err(busy)?;
        if self.consensus.has_log() {
            return self.resumed(body).await;
        }
        let began = self.clock.monotonic();
        let head = match self.taken_in(body).await {
            Ok(head) => head,
            Err(refusal) => {
                self.clear().await?;
                return Err(refusal);
            }
        };
        let (this, actor) = (Arc::clone(self), actor.to_owned());
        let forming = spawn(async move {
            let _alone = alone;
            let formed = this.form(head, began, &actor, senders_clock).await;
            if formed.is_err() {
                this.clear().await?;
            }
            formed
        });
        forming.await.map_err(|_| Refusal::new(Code::Internal, "the restore failed"))?
    }

    /// Asked again of a node that has begun the log of its restore: what broke off behind that is finished by the members
    /// themselves, and answered here as done before.
    async fn resumed(&self, mut body: Body) -> Result<Json, Refusal> {
        let (head, _) = head(&mut body).await?;
        let (cluster_id, lineage_id, first_position) = self.consensus.restored(&head.nodes).await?;
        Ok(Json::object([
            ("cluster_id", Json::String(cluster_id.to_string())),
            ("created", Json::Bool(false)),
            ("lineage_id", Json::String(lineage_id.to_string())),
            ("position", Json::u64_text(first_position.0)),
        ]))
    }

    async fn clear(&self) -> Result<(), Refusal> {
        let (disk, dir) = (Arc::clone(&self.disk), self.dir.clone());
        Ok(blocking(move || restore::clear(&*disk, &dir)).await??)
    }

    /// Everything that was sent, in a file of this node's.
    async fn taken_in(&self, mut body: Body) -> Result<Head, Refusal> {
        let (mut head, mut rest) = head(&mut body).await?;
        if !head.nodes.contains_key(&self.node_id) {
            let detail = format!("nodes must include this node (id {})", self.node_id);
            return Err(Refusal::invalid(detail));
        }
        let (disk, dir) = (Arc::clone(&self.disk), self.dir.clone());
        blocking(move || restore::begin(&*disk, &dir)).await??;
        if head.ring_bytes > 0 {
            let ring = taken(&mut rest, &mut body, head.ring_bytes as usize).await?;
            head.ring = Some(Ring::decode(&ring).map_err(|error| Refusal::invalid(format!("the key ring: {error}")))?);
        }
        self.receive(&head, rest, body).await?;
        Ok(head)
    }

    /// Reads what was sent to its end, and forms the cluster from it.
    async fn form(
        &self,
        head: Head,
        began: Monotonic,
        actor: &str,
        senders_clock: Option<Time>,
    ) -> Result<Json, Refusal> {
        let (disk, path) = (Arc::clone(&self.disk), restore::incoming(&self.dir));
        let job = semel_raft::jobs(&self.consensus).start(Jobs::RESTORE);
        let checked = blocking(move || {
            let file = disk.open(&path, Mode::Read)?;
            let checked = job.run(|| check_rows(Arc::clone(&file), &mut |_| {}))?;
            Ok::<_, BackupError>((checked, file))
        });
        let (Content { origin, globals, keys }, file) = checked.await?.map_err(|error| match error {
            BackupError::Damaged { offset, flaw, .. } => {
                Refusal::invalid(format!("the backup is damaged at byte {offset}: {flaw}"))
            }
            error => failed(&error),
        })?;
        let (ring, held, now) = (head.ring.as_ref(), self.consensus.keys().held(), self.clock.wall());
        let joining = RingMerge::of(&keys, origin.lineage_id, ring, &held, head.close_missing, now);
        let joining = joining.map_err(|error| Refusal::new(Code::WrongState, error.to_string()))?;
        let actor = self.sealed(Field::AuditActor, actor.as_bytes(), &globals, &joining)?;
        let first = FirstCommand::new(&globals, origin.is_final, self.clock.wall(), head.gap, actor)?;
        let mut first = senders_clock.into_iter().fold(first, FirstCommand::with_clock);
        if head.trust_receipts {
            if !Feature::ReceiptEvidence.is_on(&globals) {
                return Err(Refusal::invalid(
                    "this backup is too old for trust_receipts; restore without it, then run `semel cluster trust-receipts`",
                ));
            }
            first = first.trusting_receipts(self.sealed(
                Field::AuditDetail,
                restore::RECEIPTS_TRUSTED,
                &globals,
                &joining,
            )?);
        }
        let first_position = first.first_position();
        let rows = SnapshotRows::of(file).map_err(|error| failed(&error))?;
        let rows = rows.map(|row| row.map_err(|error| EngineError::Source(EngineCause::new(error))));
        let rows = joining.rows(rows);
        // The upload may have taken hours.
        let took_ms = self.clock.monotonic().saturating_sub(began).as_millis() as u64;
        let confirmed_time = head.confirmed_time.map(|time| time.plus_ms(took_ms));
        let cluster_id = ClusterId(entropy::bytes());
        let incoming = Incoming { cluster_id, globals, first, confirmed_time, rows };
        let formed = self.consensus.init_restored(head.nodes, incoming).await;
        let formed = formed.map_err(|error| match error {
            FormError::Refused(refusal) => refusal,
            FormError::Restore(error) => error.into(),
            FormError::Unreachable { node_id, reason } => {
                let detail = format!("node {node_id} can't be reached: {reason}");
                Refusal::new(Code::Unavailable, detail).retry_after_ms(limits::RETRY_AFTER_UNAVAILABLE_MS)
            }
            error @ (FormError::Start(_) | FormError::Membership { .. }) => failed(&error),
            error => Refusal::new(Code::WrongState, error.to_string()),
        })?;
        Ok(Json::object([
            ("cluster_id", Json::String(formed.cluster_id.to_string())),
            ("created", Json::Bool(formed.created)),
            ("lineage_id", Json::String(origin.lineage_id.to_string())),
            ("position", Json::u64_text(first_position.0)),
        ]))
    }

    /// Encrypts a field of an audit row for the restored cluster. A node that lacks its keys takes no restore.
    fn sealed(&self, field: Field, text: &[u8], globals: &Globals, joining: &RingMerge) -> Result<Sealed, Refusal> {
        let mut state = MemoryState::default();
        *state.globals_mut() = globals.clone();
        joining.table.rows().for_each(|row| state.put_key(row));
        // Nothing is written down before the node is in that cluster.
        let cipher = self.consensus.keys().without_notes().cipher(&state, None).map_err(|error| match error {
            error @ (EncryptionError::OuterMissing { .. } | EncryptionError::OuterDiffers { .. }) => {
                Refusal::new(Code::WrongState, format!("{error}; nothing was restored"))
            }
            error => error.into(),
        })?;
        Ok(cipher.seal(field, Subject::Audit, text.to_vec()))
    }

    /// Writes what arrives into the file of incoming backups, and compares length and checksum.
    async fn receive(&self, head: &Head, rest: Bytes, mut body: Body) -> Result<(), Refusal> {
        let disk_failed = |error: &semel_storage::disk::DiskError| match error.kind() {
            io::ErrorKind::StorageFull => {
                Refusal::new(Code::WrongState, "the node's disk is full; nothing was restored")
            }
            _ => failed(error),
        };
        let file = self.disk.open(&restore::incoming(&self.dir), Mode::CreateNew).map_err(|e| disk_failed(&e))?;
        let (mut hash, mut received) = (Sha256::new(), 0_u64);
        let mut next = Some(rest);
        while let Some(piece) = next {
            if received + piece.len() as u64 > head.bytes {
                return Err(Refusal::invalid("the upload is larger than its declared size"));
            }
            hash.update(&piece);
            let (to, at) = (Arc::clone(&file), received);
            received += piece.len() as u64;
            blocking(move || to.write_at(&piece, at)).await?.map_err(|error| disk_failed(&error))?;
            next = next_piece(&mut body).await?;
        }
        if received != head.bytes {
            return Err(broke_off());
        }
        if hash.finalize()[..] != head.sha256[..] {
            return Err(Refusal::invalid("the uploaded backup does not match its declared SHA-256"));
        }
        blocking(move || file.sync_data()).await?.map_err(|error| disk_failed(&error))
    }
}

/// The line in front, and what came of the bytes behind it.
async fn head(body: &mut Body) -> Result<(Head, Bytes), Refusal> {
    let mut begun = BytesMut::new();
    loop {
        if let Some(end) = begun.iter().position(|byte| *byte == b'\n') {
            let line = begun.split_to(end + 1);
            return Ok((Head::parse(&line[..end])?, begun.freeze()));
        }
        if begun.len() > limits::RESTORE_HEAD_BYTES_MAX {
            return Err(Refusal::invalid("the body must begin with one line of JSON"));
        }
        match next_piece(body).await? {
            Some(piece) => begun.extend_from_slice(&piece),
            None => return Err(broke_off()),
        }
    }
}

/// So many bytes that come before the others.
async fn taken(rest: &mut Bytes, body: &mut Body, bytes: usize) -> Result<Bytes, Refusal> {
    let mut taken = BytesMut::from(&rest[..]);
    while taken.len() < bytes {
        taken.extend_from_slice(&next_piece(body).await?.ok_or_else(broke_off)?);
    }
    *rest = taken.split_off(bytes).freeze();
    Ok(taken.freeze())
}

async fn next_piece(body: &mut Body) -> Result<Option<Bytes>, Refusal> {
    loop {
        // One that stops arriving fails by itself.
        match body.frame().await {
            None => return Ok(None),
            Some(Err(_)) => return Err(broke_off()),
            Some(Ok(frame)) => {
                if let Ok(piece) = frame.into_data() {
                    return Ok(Some(piece));
                }
            }
        }
    }
}

async fn blocking<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> Result<T, Refusal> {
    blocking_pool::run(job).await.map_err(|_| Refusal::new(Code::Internal, "the restore failed"))
}
