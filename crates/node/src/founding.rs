//! Forms a new cluster.

use std::{collections::BTreeMap, time::Duration};

use semel_api::auth::{Permission, Permissions, TokenText, scope::TokenScope, token::TokenKey};
use semel_core::{
    id::{ClusterId, LineageId, NodeId, Position, Time},
    limits,
};
use semel_raft::{Addresses, Consensus, FormError};
use semel_records::data::{Blob, Init, Limits, Policy, Token, Wrapped};
use semel_runtime::{entropy, task::spawn};
use semel_storage::encryption::{Cipher, key::Key};
use tokio::task::JoinHandle;

use crate::{config::Config, local_address};

/// What a cluster is founded with, beside what is drawn.
#[derive(Clone)]
pub(crate) struct Founding {
    /// Its name.
    pub cluster_name: String,
    /// The token of whoever founds it, if one is made.
    pub first_token: Option<TokenText>,
}

/// A token with `cluster`, which never ends by itself, in a cluster with this secret. Its scope is not sealed yet.
fn cluster_token(text: &TokenText, secret: &[u8]) -> Token {
    let operations = vec!["*".to_owned()];
    Token {
        id: text.id,
        hash: text.hash(&TokenKey::of(secret)),
        tenant: None,
        permissions: Permissions::of(&[Permission::Cluster]).bits(),
        created_at: Time::default(),
        expires_at: None,
        revoked_at: None,
        created: Position::default(),
        scope: TokenScope { operations, note: None, created_by: "init".to_owned() }.seal(text.id, &Cipher::null()),
    }
}

/// A cluster of these nodes, unless it is formed already.
pub(crate) async fn form(
    consensus: &Consensus,
    members: BTreeMap<NodeId, Addresses>,
    founding: &Founding,
) -> Result<semel_raft::Bootstrapped, FormError> {
    let secret = Key::generate();
    let ids = (LineageId(entropy::bytes()), ClusterId(entropy::bytes()));
    let init = Init {
        lineage_id: ids.0,
        cluster_id: ids.1,
        cluster_name: founding.cluster_name.clone(),
        downstream_secret: Wrapped { wrapping_id: 0, bytes: Blob(secret.reveal().to_vec().into()) },
        feature_level: consensus.understood_level(),
        limits: Limits::default(),
        policy: Policy::default(),
        first_token: founding.first_token.as_ref().map(|token| cluster_token(token, secret.reveal())),
    };
    let formed = consensus.init_by(members, ids, |ids| Ok(consensus.keys().founding(ids, init, &secret)?)).await?;
    if formed.created {
        // No backup has writes that a new cluster lacks.
        consensus.gate().account(Position(0));
    }
    Ok(formed)
}

/// Finishes what an earlier start may have broken off between creating the log and the cluster's first command.
async fn finish_forming(consensus: Consensus, members: BTreeMap<NodeId, Addresses>, founding: Founding) {
    loop {
        match form(&consensus, members.clone(), &founding).await {
            // Its ports are those of the command line: other ones than before are no other cluster.
            Ok(_) | Err(FormError::OtherMembers) => return,
            Err(error) => tracing::info!(%error, "the cluster is not ready yet"),
        }
        tokio::time::sleep(Duration::from_millis(limits::FORM_AGAIN_MS)).await;
    }
}

/// Makes this node a cluster of one, as `semel dev` does. Returns the task that finishes an earlier attempt, if any.
pub(crate) async fn form_alone(
    consensus: &Consensus,
    config: &Config,
    own: &Addresses,
) -> Result<Option<JoinHandle<()>>, FormError> {
    let addresses = Addresses { peer: local_address(&own.peer), client: local_address(&own.client) };
    let members = BTreeMap::from([(config.node_id, addresses)]);
    let founding = Founding { cluster_name: config.cluster_name.clone(), first_token: config.first_token.clone() };
    if consensus.has_log() {
        // Nearly always formed already, and the listeners must not wait until the log is applied.
        return Ok(Some(spawn(finish_forming(consensus.clone(), members, founding))));
    }
    form(consensus, members, &founding).await?;
    Ok(None)
}
