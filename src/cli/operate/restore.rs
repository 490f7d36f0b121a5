//! `semel restore`: a new cluster from a backup.

mod owner;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, anyhow};
use clap::{ArgGroup, Args};
use semel_api::auth::token::id_text;
use semel_archive::{Scratch, Store, replay, revocations, snapshot, static_tokens};
use semel_core::{
    id::{ClusterId, DiskId, Time},
    json::Json,
};
use semel_raft::{
    Member as RaftMember, restore,
    restore::{FirstCommand, Gap, RestoreError, Restoring},
};
use semel_records::data::Revocation;
use semel_records::data::{Feature, OuterKey, Sealed};
use semel_runtime::{
    clock::{Clock, SystemClock},
    entropy,
};
use semel_storage::{
    backup,
    backup::{
        Verified,
        manifest::{MANIFEST, Manifest, parse_time, time_text},
        ring::Ring,
        ring_merge::{KeyringError, RingMerge},
        verify::joined,
    },
    disk::{Disk, OsDisk},
    encryption::key_file::{KeyFile, KeySource},
    progress::Jobs,
    store::{
        engine::{EngineCause, EngineError},
        snapshot::read::SnapshotRows,
    },
    wal,
    wal::Identity,
};

use super::{
    backup::source::{Source, SourceArgs},
    cluster::{Member, check_founders, member, refuse_replaced_tokens},
};
use crate::cli::shared::{
    answer::print,
    args::{AdminConnection, Connection, Members, local_actor, url},
    call::{Node, UPLOAD_TIMEOUT},
    failure::Failure,
    jobs::Watch,
    progress::{self, note},
};

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("where").required(true).args(["data_dir", "nodes"])))]
#[command(after_help = "Examples:
  semel restore backups/monday --data-dir ./semel-dev   # then: semel dev
  semel restore backups/monday --admin-endpoint http://10.0.0.1:7173 \\
      --node 1=10.0.0.1:7172,10.0.0.1:7171
  semel restore backups/monday --admin-endpoint http://10.0.0.1:7173 \\
      --node 1=10.0.0.1:7172,10.0.0.1:7171 \\
      --node 2=10.0.0.2:7172,10.0.0.2:7171 --node 3=10.0.0.3:7172,10.0.0.3:7171
  semel restore backups/monday --data-dir ./new --gap-end 2026-01-31T09:30:00Z
  semel restore backups/last --data-dir ./new --no-gap
  # from a continuous backup: the newest point, or a given time
  semel restore s3://backups/semel --data-dir ./new
  semel restore s3://backups/semel --data-dir ./new --to 2026-01-31T09:00:00Z

The new cluster has a new id and rejects all older fences. It does not know what happened after the backup, so it \
starts in quarantine: an unknown key runs only if its on_failure allows a repeat, or if its request shows that it \
is new. `semel cluster end-quarantine` ends the quarantine. See docs/operations/restore.md.")]
pub(crate) struct Restore {
    /// A full or continuous backup: a directory, or s3://BUCKET/PREFIX.
    #[arg(value_name = "DIR|URL")]
    dir: PathBuf,
    /// Restore a continuous backup to this time (RFC 3339) instead of its newest point.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    to: Option<Time>,
    /// Restore offline into this data directory, as a single-node cluster.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Node id for an offline restore.
    #[arg(long, value_name = "N", default_value_t = 1, requires = "data_dir", value_parser = clap::value_parser!(u64).range(1..))]
    node_id: u64,
    /// A running, uninitialized node of the new cluster, as ID=PEER_ADDRESS,CLIENT_ADDRESS. Repeat for each node.
    #[arg(long = "node", value_name = "ID=PEER,CLIENT", value_parser = member)]
    nodes: Vec<Member>,
    /// Skip the quarantine. Only for a backup taken with --final.
    #[arg(long, conflicts_with = "gap_end")]
    no_gap: bool,
    /// A time by which the old cluster had certainly stopped (RFC 3339).
    #[arg(long, value_name = "TIME", value_parser = moment)]
    gap_end: Option<Time>,
    /// The current time (RFC 3339). A backup that is over three days old needs it. Without it, the time since the
    /// backup counts as a stop, which lengthens the windows of its keys.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    confirm_time: Option<Time>,
    /// Make the statement of `semel cluster trust-receipts` before the first request arrives. Read its help first.
    #[arg(long, conflicts_with = "no_gap")]
    trust_receipts: bool,
    /// Key ring for an encrypted backup: an exported file, or the cluster's `backup.keyring_url`.
    #[arg(long, value_name = "FILE|URL")]
    keyring: Option<PathBuf>,
    /// Key file, for an offline restore to a point before the last `semel keys rotate`.
    #[arg(long, value_name = "FILE", requires = "keyring")]
    keys: Option<PathBuf>,
    /// Permanently close tenants whose keys are not in the key ring.
    #[arg(long, requires = "keyring")]
    close_missing: bool,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    connection: AdminConnection,
    /// The digests of the token files that a continuous backup knows to be outdated.
    #[arg(skip)]
    replaced_tokens: Vec<String>,
}

pub(crate) fn moment(text: &str) -> Result<Time, String> {
    parse_time(text).ok_or_else(|| "expected an RFC 3339 time, such as 2026-01-31T09:30:00Z".to_owned())
}

impl From<RestoreError> for Failure {
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::GapEndsEarly { .. } => Failure::Usage(error.to_string()),
            error => Failure::Failed(error.into()),
        }
    }
}

impl Restore {
    pub(crate) fn run(mut self) -> Result<(), Failure> {
        let (held, clock) = (self.held_keys()?, SystemClock::default());
        let _scratch = progress::shown("backup", || self.fetch())?;
        let verified = progress::shown("backup", || backup::verify(&self.dir, &mut |_| {}))?;
        let ring = self
            .keyring
            .as_deref()
            .map(|ring| self.source.ring(ring, verified.manifest.origin.cluster_id))
            .transpose()?;
        // Judged before anything is touched, wherever it is restored to.
        let wall = clock.wall();
        // The download may have taken hours.
        self.confirm_time = self.confirm_time.map(|time| time.plus_ms(clock.monotonic().as_millis() as u64));
        let lineage_id = verified.manifest.origin.lineage_id;
        let joining = match RingMerge::of(&verified.keys, lineage_id, ring.as_ref(), &held, self.close_missing, wall) {
            // A node that runs may have the key, and judges for itself.
            Err(KeyringError::Unknown(_)) if self.data_dir.is_none() => RingMerge::default(),
            Err(error @ KeyringError::Needed) => {
                return Err(anyhow!(
                    "{error}\nFor a continuous backup, pass the nodes' `backup.keyring_url`. The new nodes also need the \
                     key file (seal.keys).\nThe script `restore` in the directory of `semel setup` has all the flags."
                )
                .into());
            }
            joining => joining.map_err(|error| Failure::Failed(error.into()))?,
        };
        // Without the keys nothing can be sealed here, and in a sealed cluster nobody is named in clear.
        let is_sealed = verified.keys.table.sealing.is_some();
        let actor = if is_sealed { "restore".to_owned() } else { local_actor() };
        let actor = Sealed::plain(actor.into_bytes());
        let is_final = verified.manifest.origin.is_final;
        let first = FirstCommand::new(&verified.globals, is_final, wall, self.gap(), actor)?;
        let mut is_trusted = self.trust_receipts && Feature::ReceiptEvidence.is_on(&verified.globals);
        let first = if is_trusted { first.trusting_receipts(Sealed::plain(restore::RECEIPTS_TRUSTED)) } else { first };
        match &self.data_dir {
            Some(data_dir) => {
                let first = first.with_confirmation(self.confirm_time)?;
                let owner = owner::Owner::of(data_dir).with_context(|| data_dir.display().to_string())?;
                let restored = self.offline(data_dir, &verified, first, &joining);
                // Also after a failure, which leaves the lock file behind.
                let owned = owner.iter().try_for_each(owner::Owner::apply);
                restored?;
                owned.context("could not give the files to the data directory's owner; run chown -R on it")?;
                if let Some(sealing) = &joining.table.sealing {
                    let id = sealing.current;
                    eprintln!("semel: the data is encrypted; the node's [seal] key_file must hold key {id}");
                }
            }
            // An earlier attempt may have been made without the statement.
            None => is_trusted &= self.online(&verified, ring.as_ref(), is_trusted)?,
        }
        if !self.no_gap {
            self.explain_gap(verified.globals.time, wall);
            // The gap of a backup that was taken in quarantine starts earlier.
            self.explain_receipts(verified.globals.quarantine.is_none().then_some(verified.globals.time), is_trusted);
        }
        Ok(())
    }

    fn explain_gap(&self, start: Time, now: Time) {
        let (start, end) = (time_text(start), time_text(self.gap_end.unwrap_or(now)));
        eprintln!("semel: writes from {start} to {end} may be lost, so the cluster starts in quarantine");
        if self.gap_end.is_none() {
            eprintln!(
                "semel: a restore with --gap-end, the time when the old cluster stopped, holds fewer new requests"
            );
        }
        eprintln!("semel: a cancellation or a stop that never reached the backup is lost too, so its request may run");
        eprintln!(
            "semel: next, repeat any `cancel`, `stop`, `token revoke` and `forget` that the backup missed, check that the \
             nodes' tokens.toml has no static token that you had deleted, and run `semel doctor`: it says when to \
             run `semel cluster end-quarantine`"
        );
        eprintln!(
            "semel: a call that was running items, such as a mailing, waits for one decision, and `semel list \
             --needs-person` shows it: `semel continue --unknown-items run` repeats the items that ran in the gap, and \
             `--unknown-items hold` holds all unknown ones until you settle them"
        );
    }

    fn explain_receipts(&self, gap_start: Option<Time>, is_trusted: bool) {
        let statement = restore::receipts_statement(gap_start);
        if is_trusted {
            eprintln!("semel: you have stated that {statement}");
        } else if self.trust_receipts {
            eprintln!(
                "semel: warning: --trust-receipts has no effect on a backup from before release 0.5.0, or on a \
                 repeated restore; run `semel cluster trust-receipts` once the cluster is up"
            );
        } else {
            eprintln!(
                "semel: to let new requests that begin with a transaction finish, run `semel cluster trust-receipts` if {statement}"
            );
        }
    }

    fn gap(&self) -> Gap {
        match (self.no_gap, self.gap_end) {
            (true, _) => Gap::None,
            (false, Some(end)) => Gap::EndedBy(end),
            (false, None) => Gap::Unknown,
        }
    }

    fn held_keys(&self) -> anyhow::Result<Vec<OuterKey>> {
        let Some(path) = &self.keys else { return Ok(Vec::new()) };
        let keys = KeyFile::read(&KeySource::File(path.clone()))?;
        Ok(keys.ids().filter_map(|id| Some(OuterKey { id, check: keys.key(id)?.check() })).collect())
    }

    /// Points `self.dir` at a local full backup, which is downloaded or rebuilt into temporary space if necessary.
    fn fetch(&mut self) -> Result<Option<Scratch>, Failure> {
        let (to, gap) = (self.to, self.gap());
        match self.source.open(&self.dir)? {
            Source::Continuous(catalog) => {
                if let Some(gap_end) = self.gap_end {
                    // Not the restored point: the old cluster went on after an earlier --to.
                    let last = catalog.last_time();
                    if gap_end < last {
                        let last = time_text(last);
                        return Err(Failure::Usage(format!("--gap-end is too early: the cluster still ran at {last}")));
                    }
                }
                match static_tokens::replaced(&catalog) {
                    Ok(digests) => self.replaced_tokens = digests,
                    Err(error) => note(format!("semel: warning: the static tokens can't be checked: {error:#}")),
                }
                self.stage(|store| {
                    let scratch = Scratch::new()?;
                    let warn = &mut |problem| note(format!("semel: warning: {problem}"));
                    let records = replay::rebuild(&catalog, to, &scratch, warn)?;
                    let last_write = revocations::last_write(&catalog, &records)?;
                    FirstCommand::check_clock(SystemClock::default().wall(), last_write, gap)?;
                    let (cluster, time) = (catalog.cluster_id, time_text(records.figures().time));
                    note(format!("semel: restoring cluster {cluster} as of {time}"));
                    report_carried(&revocations::carry_forward(&catalog, &records, to.is_some(), warn)?);
                    Ok(snapshot::upload(store, records.snapshot()?)?.0)
                })
            }
            _ if to.is_some() => Err(Failure::Usage("--to needs a continuous backup".to_owned())),
            Source::Full(bucket) => self.stage(|store| {
                let manifest = snapshot::manifest(&bucket)?;
                snapshot::copy(&bucket, store, &manifest)?;
                Ok(manifest)
            }),
            Source::Directory(dir) => {
                self.dir = dir;
                Ok(None)
            }
        }
    }

    fn stage(
        &mut self,
        write_parts: impl FnOnce(&Store) -> anyhow::Result<Manifest>,
    ) -> Result<Option<Scratch>, Failure> {
        let scratch = Scratch::new()?;
        self.dir = scratch.backup_dir()?;
        let manifest = write_parts(&Store::local(&self.dir)?)?;
        std::fs::write(self.dir.join(MANIFEST), manifest.encode()).context(MANIFEST)?;
        Ok(Some(scratch))
    }

    fn offline(
        &self,
        data_dir: &Path,
        verified: &Verified,
        first: FirstCommand,
        joining: &RingMerge,
    ) -> Result<(), Failure> {
        let disk: Arc<dyn Disk> = Arc::new(OsDisk);
        disk.create_dir_all(data_dir).map_err(RestoreError::from)?;
        let in_use = || format!("{} is in use by another process; stop it first", data_dir.display());
        let _held = disk.try_lock(&data_dir.join("lock")).with_context(in_use)?;
        if data_dir.join("store").symlink_metadata().is_ok() {
            return Err(RestoreError::Occupied.into());
        }
        restore::begin(&*disk, data_dir)?;
        let origin = verified.manifest.origin;
        let identity = Identity {
            lineage_id: origin.lineage_id,
            cluster_id: ClusterId(entropy::bytes()),
            node_id: self.node_id,
            disk_id: DiskId(entropy::bytes()),
        };
        let [peer_addr, client_addr] = restore::UNSTARTED_ADDRESSES.map(str::to_owned);
        let member = RaftMember { peer_addr, client_addr, disk_id: identity.disk_id };
        let members = BTreeMap::from([(self.node_id, member)]);
        let first_position = first.first_position();
        let restoring = Restoring { identity, members, globals: verified.globals.clone(), first };
        let parts = joined(&self.dir, &verified.manifest);
        let rows = SnapshotRows::of(Arc::new(parts)).context("the backup")?;
        let rows = rows.map(|row| row.map_err(|error| EngineError::Source(EngineCause::new(error))));
        let mut rows = joining.rows(rows);
        let laid_out = progress::shown("restore", || {
            restore::lay_out(&disk, data_dir, &wal::Options::default(), restoring, &mut rows)
        });
        if let Err(error) = laid_out {
            restore::clear(&*disk, data_dir)?;
            return Err(error.into());
        }
        let told = Json::object([
            ("data_dir", Json::String(data_dir.display().to_string())),
            ("cluster_id", Json::String(identity.cluster_id.to_string())),
            ("lineage_id", Json::String(identity.lineage_id.to_string())),
            ("position", Json::u64_text(first_position.0)),
        ]);
        println!("{}", told.to_text());
        Ok(())
    }

    /// Returns whether this call created the cluster.
    fn online(&self, verified: &Verified, ring: Option<&Ring>, trust_receipts: bool) -> Result<bool, Failure> {
        let connection = self.connection.clone().connection();
        let node = Node::of(&connection)?;
        for member in &self.nodes {
            if let Some(id) = old_cluster(member, &connection) {
                let client = member.client();
                return Err(anyhow!(
                    "cluster {id} is already running at {client}; restore into nodes that are not in a cluster"
                )
                .into());
            }
        }
        if verified.keys.table.sealing.is_some() {
            let entries = ring.iter().flat_map(|ring| &ring.entries);
            let keys = entries.filter_map(|entry| Some(entry.stored().ok()?.root?.wrapping_id));
            check_founders(&self.nodes, &keys.collect(), &connection)?;
        }
        refuse_replaced_tokens(&self.nodes, &self.replaced_tokens, &connection)?;
        let manifest = &verified.manifest;
        let mut head = Members::default();
        head.value("nodes", Json::object(self.nodes.iter().map(|node| (node.id().to_string(), node.json()))));
        head.text("bytes", &manifest.bytes.to_string());
        head.text("sha256", &semel_core::id::hex(&manifest.sha256));
        head.opt_text("gap_end", self.gap_end.map(time_text).as_deref());
        head.opt_text("confirm_time", self.confirm_time.map(time_text).as_deref());
        head.flag("no_gap", self.no_gap);
        let ring = ring.map(Ring::encode).unwrap_or_default();
        if !ring.is_empty() {
            head.text("keyring_bytes", &ring.len().to_string());
        }
        head.flag("close_missing", self.close_missing);
        if trust_receipts {
            head.flag("trust_receipts", true);
        }
        let path = format!("/v1/admin/restore?clock={}", SystemClock::default().wall().0);
        let parts = Arc::new(joined(&self.dir, manifest));
        let answer = Watch::wait(node, Jobs::RESTORE, UPLOAD_TIMEOUT, move |node| {
            node.upload(&path, &head.json(), &ring, parts)
        })?;
        print(&connection, &answer);
        Ok(answer.json.member("created") == Some(&Json::Bool(true)))
    }
}

fn report_carried(carried: &[Revocation]) {
    let mut counts = BTreeMap::<_, usize>::new();
    for revocation in carried {
        let kind = match revocation {
            Revocation::Token { id, .. } => {
                note(format!("semel: token {} was revoked later, and stays revoked", id_text(id)));
                continue;
            }
            Revocation::Outcome(..) => "outcomes that were erased later, and stay erased",
            Revocation::Key { .. } => "keys that were cancelled later, and will not run",
            Revocation::Call(..) => "calls that were stopped later, and stay stopped",
            Revocation::Unknown => continue,
        };
        *counts.entry(kind).or_default() += 1;
    }
    counts.iter().for_each(|(kind, count)| note(format!("semel: {kind}: {count}")));
}

/// The cluster that answers where clients of a new member are to connect.
fn old_cluster(member: &Member, connection: &Connection) -> Option<String> {
    // The client port may use TLS although the admin port does not, or the reverse.
    [true, false].into_iter().find_map(|is_tls| {
        let asked = Connection { endpoint: url(member.client(), is_tls), token: None, ..connection.clone() };
        Node::of(&asked).ok()?.cluster_id()
    })
}
