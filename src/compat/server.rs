//! The released names that need the `server` feature.

pub mod config {
    pub use semel_node::config::{
        Access, BackupConfig, Config, ConfigError, Exposure, Forming, MemberAt, NodeLimits, Overrides, Purpose,
        RaftTimes, Requests, Source, StoreKind, Tls, settings,
    };
}

pub mod node {
    pub use semel_node::{Node, NodeCalls, NodeError, World};
}

pub mod auth {
    pub use semel_api::auth::{
        Authenticator, Caller, GrantError, KeySetError, LogTokens, Method, Permission, Permissions, Refusals,
        Remembered, RequestRates, Scope, TokenFile, TokenFileError, TokenText, authenticator, caller, certificate, jwt,
        origin, permission, scope, token, token_file,
    };

    pub use crate::compat::api::rates::Rated;
}

pub mod console {
    pub use semel_api::console::Options;

    pub use crate::compat::api::Console;
}

pub mod http {
    pub use semel_api::http::{Lingering, admin, moment_text, operations, problem, serve};

    pub mod client {
        pub use semel_api::http::client::{name_cluster, served};

        pub use crate::compat::api::Clients;
    }
}

pub mod rpc {
    pub use semel_api::{
        compat::generated,
        rpc::{answer, codec, request, status},
    };

    pub use crate::compat::api::rpc::Door;
}

pub mod service {
    pub use semel_api::service::{
        Admitted, Conflict, KeyQuery, Log, Seen, Service, StreamPlace, Streams, sealed_as, token,
    };

    pub use crate::compat::api::{
        calls::{Calls, Changes},
        heavy,
        service::{answer, request},
    };
}

pub mod raft {
    pub use semel_raft::{
        Addresses, CORE_LOG, CommittedEntry, Consensus, DiskRoom, FormError, Forming, Keeping, LogCodecError, Member,
        MemberStanding, MemberStatus, MemberTold, Options, Rejoin, RoleWord, ScrubFigures, StartError, Status, replay,
        restore,
    };
}

pub mod fatal {
    pub use semel_runtime::fatal::{EXIT_STATUS, Hook, end, set_hook};
}

pub mod kept {
    pub use semel_runtime::kept::{Account, Kept, Share};
}

pub mod metrics {
    pub use semel_runtime::metrics::{
        Build, CONTENT_TYPE, Called, Ended, JwtRejection, Metrics, NAMES, OfIssuer, OfMember, OfTenant, OfTlsFile, Why,
        gauge_value,
    };
}

pub mod net {
    pub use semel_runtime::net::{
        Accepted, CertifiedNode, Io, Listener, Net, Proven, Retires, Shown, Stream, TcpNet, is_wildcard, network,
        without_wildcard,
    };
}

pub mod work {
    pub use semel_runtime::work::{Aside, Delay, Long, Worker, give_way, pause, run, simulate, start, taken_in};
}

pub mod backup {
    pub use semel_storage::backup::{
        BackupError, Flaw, Origin, Verified, keyed, manifest, parts, ring, source, verify,
    };
}

pub mod disk {
    pub use semel_storage::disk::{
        Call, Disk, DiskError, EntryKind, File, Lock, Mode, OsDisk, Pace, Space, fault, is_full,
        removed_files_are_closed,
    };

    pub use crate::compat::leaving::Leaving;
}

pub mod seal {
    pub use semel_storage::seal::{
        Cipher, Field, Keychain, SealError, Subject, cipher, key, key_file, keychain, noted, resealing,
    };
}

pub mod store {
    pub use semel_storage::store::{
        StoreError, describe, directory, dump, engine, fjall, memory, overlay, records, sled, snapshot,
    };
}

pub mod wal {
    pub use semel_storage::wal::{
        Damage, Flaw, Identity, Kind, Measured, NoFrame, Options, Parts, PeerMark, Preparer, Purged, Recovered, Scrub,
        Scrubbed, Step, TornTail, Verified, Wal, WalEntry, WalError, WalView, Writer, inspect, verify,
    };
}
