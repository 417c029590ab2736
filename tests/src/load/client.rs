//! etcd clients for single endpoints, with the settings of a profile.

use std::collections::HashMap;
use std::error::Error as _;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use etcd_client::{
    AlarmAction, AlarmOptions, AlarmType, Certificate, Client, ConnectOptions, Error, GetOptions, Identity, TlsOptions,
    Txn, TxnOp,
};
use etcdsh_core::profile::Profile;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use crate::cluster::{TestCluster, shared_runner};
use crate::tables::get_row;
use crate::timing::LONG_TIMEOUT;
use crate::wait::wait_until;

/// The time after which a client tries another member.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The connection options of a cluster.
#[derive(Clone)]
pub(super) struct EtcdConnector {
    options: ConnectOptions,
    /// The time limit for connecting, and again for logging in.
    limit: Duration,
}

impl EtcdConnector {
    /// Reads the options and certificate files of a profile.
    pub(super) fn from_profile(profile: &Profile) -> Self {
        Self::with_limit(profile, CONNECT_TIMEOUT)
    }

    fn with_limit(profile: &Profile, limit: Duration) -> Self {
        // A member loses its simple tokens when it restarts, so the client must fetch a new one.
        let mut options = ConnectOptions::new().with_connect_timeout(limit).with_auto_token_refresh(true);
        if let Some(user) = &profile.user {
            options = options.with_user(&user.name, user.password.expose_secret());
        }
        if profile.tls.is_set() {
            let read = |path: &std::path::PathBuf| std::fs::read(path).expect("a file of the profile");
            let mut tls = TlsOptions::new().timeout(limit);
            if let Some(cacert) = &profile.tls.cacert {
                tls = tls.ca_certificate(Certificate::from_pem(read(cacert)));
            }
            if let (Some(cert), Some(key)) = (&profile.tls.cert, &profile.tls.key) {
                tls = tls.identity(Identity::from_pem(read(cert), read(key)));
            }
            if let Some(name) = &profile.tls.server_name {
                tls = tls.domain_name(name);
            }
            options = options.with_tls(tls);
        }
        EtcdConnector { options, limit }
    }

    /// Creates a client for one endpoint. With a user, it logs in; otherwise, it does not connect yet.
    pub(super) async fn create_client(&self, url: &str) -> Result<Client, CallFailure> {
        let connect = Client::connect([url], Some(self.options.clone()));
        // Only a login was sent, so no write can have been applied.
        match timeout(self.limit * 2, connect).await {
            Ok(connected) => {
                connected.map_err(|error| CallFailure { not_applied: true, ..CallFailure::from_client_error(&error) })
            }
            Err(_) => Err(CallFailure {
                not_applied: true,
                timed_out: true,
                message: "timed out while logging in".to_owned(),
            }),
        }
    }
}

impl TestCluster {
    fn connect_to(&self, member: &str) -> Client {
        let dial = EtcdConnector::with_limit(&self.profile(), LONG_TIMEOUT);
        let member = self.member(member);
        shared_runner().block_on(dial.create_client(member.client_url())).expect("the member can be reached")
    }

    /// Raises an alarm for a member, as a server does when it finds a problem.
    ///
    /// # Panics
    /// The cluster refuses the request.
    pub fn raise_alarm(&self, alarm: AlarmType, member: &str) {
        let list = self.call("member list", serde_json::json!({})).expect("a list of the members");
        let id = get_row(&list, member)["member_id"].as_str().and_then(|id| u64::from_str_radix(id, 16).ok());
        let mut about = AlarmOptions::new();
        about.with_member(id.expect("a member has an ID"));
        let mut client = self.connect_to(member);
        shared_runner().block_on(async {
            client.alarm(AlarmAction::Activate, alarm, Some(about)).await.expect("an alarm is taken");
        });
    }

    /// Waits until a member refuses to read older revisions. It may still be deleting them.
    ///
    /// # Panics
    /// The member does not begin the compaction in time.
    pub fn wait_for_start_of_compaction(&self, member: &str, revision: i64) {
        let mut client = self.connect_to(member);

        let older = GetOptions::new().with_revision(revision - 1).with_serializable();
        wait_until(&format!("{member} compacts"), || {
            match shared_runner().block_on(client.get("/", Some(older.clone()))) {
                Err(error) if error.to_string().contains("has been compacted") => Ok(()),
                answer => Err(format!("{answer:?}")),
            }
        });
    }

    /// Puts a key a number of times. The value is the number of the put, and each put has its own revision.
    ///
    /// # Panics
    /// The cluster refuses the request.
    pub fn put_repeatedly(&self, key: &str, times: usize) {
        self.put_each((0..times).map(|number| (key.to_owned(), number.to_string())));
    }

    /// Puts keys with their values, each in its own revision. That costs far less than starting etcdctl for each.
    ///
    /// # Panics
    /// The cluster refuses the request.
    pub fn put_each(&self, pairs: impl IntoIterator<Item = (String, String)>) {
        let mut client = self.connect_to("infra1");
        shared_runner().block_on(async {
            for (key, value) in pairs {
                client.put(key, value, None).await.expect("a put is taken");
            }
        });
    }

    /// Puts some keys together, with number after number from 1 on, until `written` returns false.
    ///
    /// # Panics
    /// The cluster refuses the request.
    pub fn put_together(&self, keys: impl Fn(usize) -> Vec<(String, String)>, written: impl Fn(usize) -> bool) {
        let mut client = self.connect_to("infra1");
        shared_runner().block_on(async {
            for number in 1.. {
                let puts = keys(number).into_iter().map(|(key, value)| TxnOp::put(key, value, None));
                client.txn(Txn::new().and_then(puts.collect::<Vec<_>>())).await.expect("the transaction is taken");
                if !written(number) {
                    break;
                }
            }
        });
    }

    /// Puts and deletes a key at the same revision. etcd refuses this in one transaction, but accepts it in two nested
    /// ones.
    ///
    /// # Panics
    /// The cluster refuses the request.
    pub fn put_and_delete(&self, key: &str) {
        let mut client = self.connect_to("infra1");
        let part = |operation| TxnOp::txn(Txn::new().and_then([operation]));
        let both = Txn::new().and_then([part(TxnOp::put(key, "short", None)), part(TxnOp::delete(key, None))]);
        shared_runner().block_on(async {
            client.txn(both).await.expect("the transaction is taken");
        });
    }
}

/// A client that is created on first use.
type LazyClient = Arc<OnceCell<Client>>;

/// The clients that several tasks share. Clients reconnect by themselves.
pub(super) struct ClientPool {
    dial: EtcdConnector,
    /// The clients by number and endpoint. The number allows several clients for one endpoint.
    open: Mutex<HashMap<(usize, String), LazyClient>>,
}

impl ClientPool {
    pub(super) fn from_profile(profile: &Profile) -> Self {
        ClientPool { dial: EtcdConnector::from_profile(profile), open: Mutex::default() }
    }

    /// Returns a client, and creates it on first use. Other tasks wait for it instead of logging in too, because that
    /// is expensive.
    pub(super) async fn get_client(&self, number: usize, url: &str) -> Result<Client, CallFailure> {
        let slot = {
            let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(open.entry((number, url.to_owned())).or_default())
        };
        slot.get_or_try_init(|| self.dial.create_client(url)).await.cloned()
    }
}

/// The error of a failed call.
#[derive(Debug, Clone)]
pub(super) struct CallFailure {
    /// True if the call was certainly not applied.
    pub(super) not_applied: bool,
    /// True if the time limit passed.
    pub(super) timed_out: bool,
    pub(super) message: String,
}

impl CallFailure {
    /// Creates the error for a member that was never started.
    pub(super) fn member_not_started() -> Self {
        CallFailure { not_applied: true, timed_out: false, message: "the member was not started".to_owned() }
    }

    /// Creates the error for a stream that ended too early.
    pub(super) fn stream_ended() -> Self {
        CallFailure { not_applied: false, timed_out: false, message: "the stream ended unexpectedly".to_owned() }
    }

    fn from_client_error(error: &Error) -> Self {
        CallFailure { not_applied: proves_not_applied(error), timed_out: false, message: error.to_string() }
    }
}

/// Waits for the answer of a call, up to a time limit.
pub(super) async fn with_time_limit<T>(
    bound: Duration,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, CallFailure> {
    match timeout(bound, call).await {
        Ok(answer) => answer.map_err(|error| CallFailure::from_client_error(&error)),
        Err(_) => {
            Err(CallFailure { not_applied: false, timed_out: true, message: format!("no answer within {bound:?}") })
        }
    }
}

/// Returns whether an error proves that the call was not applied: there was no connection, or the server refused the
/// call.
fn proves_not_applied(error: &Error) -> bool {
    use tonic::Code::{FailedPrecondition, InvalidArgument, PermissionDenied, ResourceExhausted, Unauthenticated};
    let Error::GRpcStatus(status) = error else { return false };
    let mut cause = status.source();
    while let Some(error) = cause {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    matches!(
        status.code(),
        FailedPrecondition | InvalidArgument | PermissionDenied | ResourceExhausted | Unauthenticated
    )
}
