//! `fleet.v1.BackupService`.
//!
//! `trial.rs` tries a target, `target.rs` sets it, and `stored.rs` reads the backups there.

mod relay;
mod stored;
mod target;
mod trial;

use std::{
    fs::File,
    io::{Cursor, Read},
};

use fleet_control::backup::{Subject, head};
use fleet_core::{
    NoteBackup, Operation,
    commands::{RequestBackup, SetBackupTarget},
};
use fleet_proto::{
    error::{invalid_field, status},
    v1::{
        ClearBackupTargetRequest, ClearBackupTargetResponse, ConfirmBackupRequest,
        ConfirmBackupResponse, CreateBackupRequest, CreateBackupResponse, DeleteBackupsRequest,
        DeleteBackupsResponse, GetBackupStatusRequest, GetBackupStatusResponse, ListBackupsRequest,
        ListBackupsResponse, RestoreHomeFromBackupRequest, RestoreHomeFromBackupResponse,
        SetBackupTargetRequest, SetBackupTargetResponse, StartBackupRequest, StartBackupResponse,
        backup_service_server::BackupService,
    },
};
use fleet_runtime::clock;
use fleet_types::Timestamp;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

pub(super) use self::target::show;
use self::target::ticket;
use super::Api;

/// Size of a piece of a backup, in bytes.
const PIECE_BYTES: u64 = 256 << 10;
/// Pieces that wait for a slow caller.
const PIECES_WAITING: usize = 4;

type Pieces = mpsc::Sender<Result<CreateBackupResponse, Status>>;

fn failed(error: std::io::Error) -> Status {
    let message = format!("the leader cannot copy its state: {error}");
    status(Code::Unavailable, "BACKUP_FAILED", message, &[])
}

/// Sends the backup in pieces. Ends early if the caller hangs up.
fn send(head: Vec<u8>, state: File, pieces: &Pieces) {
    let mut backup = Cursor::new(head).chain(state);
    loop {
        let mut data = Vec::new();
        let piece = match backup.by_ref().take(PIECE_BYTES).read_to_end(&mut data) {
            Ok(0) => return,
            Ok(_) => Ok(CreateBackupResponse { data }),
            Err(error) => Err(failed(error)),
        };
        let is_last = piece.is_err();
        if pieces.blocking_send(piece).is_err() || is_last {
            return;
        }
    }
}

#[fleet_proto::service]
impl BackupService for Api {
    async fn set_backup_target(
        &self,
        request: SetBackupTargetRequest,
    ) -> Result<SetBackupTargetResponse, Status> {
        self.set_target(request).await
    }

    async fn clear_backup_target(
        &self,
        request: ClearBackupTargetRequest,
    ) -> Result<ClearBackupTargetResponse, Status> {
        let operation = Operation::SetBackupTarget(SetBackupTarget { target: None });
        self.store.change(&request.request_id, &request, operation).await?;
        Ok(ClearBackupTargetResponse {})
    }

    async fn get_backup_status(
        &self,
        _: GetBackupStatusRequest,
    ) -> Result<GetBackupStatusResponse, Status> {
        Ok(GetBackupStatusResponse { status: Some(self.store.read(show).await?) })
    }

    async fn start_backup(
        &self,
        request: StartBackupRequest,
    ) -> Result<StartBackupResponse, Status> {
        self.repository().await?;
        let operation = Operation::RequestBackup(RequestBackup {
            reads_all: request.read_all,
            unwanted: Vec::new(),
        });
        let outcome = self.store.change(&request.request_id, &request, operation).await?;
        Ok(StartBackupResponse { ticket: ticket(outcome) })
    }

    async fn list_backups(&self, _: ListBackupsRequest) -> Result<ListBackupsResponse, Status> {
        self.list_stored().await
    }

    async fn delete_backups(
        &self,
        request: DeleteBackupsRequest,
    ) -> Result<DeleteBackupsResponse, Status> {
        let unwanted: Vec<String> = match self.store.is_done(&request.request_id, &request).await? {
            true => Vec::new(),
            false => self.deletable(&request.backup_ids).await?,
        };
        let operation: Operation =
            Operation::RequestBackup(RequestBackup { reads_all: false, unwanted });
        let ticket: u64 =
            ticket(self.store.change(&request.request_id, &request, operation).await?);
        Ok(DeleteBackupsResponse { ticket })
    }

    async fn restore_home_from_backup(
        &self,
        request: RestoreHomeFromBackupRequest,
    ) -> Result<RestoreHomeFromBackupResponse, Status> {
        self.restore_stored(request).await
    }

    type CreateBackupStream = ReceiverStream<Result<CreateBackupResponse, Status>>;

    async fn create_backup(
        &self,
        _: CreateBackupRequest,
    ) -> Result<Self::CreateBackupStream, Status> {
        self.store.linearize().await?;
        // A backup without the latest usage is better than none.
        let _ = self.meters.commit(&self.raft, &self.proposer).await;
        let taken = clock::cluster_now();
        let mut state = self.raft.copy_state().await.map_err(failed)?;
        let (cluster, secrets) = (self.identity.cluster.clone(), self.secrets.snapshot());
        let (ca_pem, rules) = (self.identity.ca_pem.clone(), self.raft.rules());
        let (sender, pieces) = mpsc::channel(PIECES_WAITING);
        tokio::task::spawn_blocking(move || {
            let (cluster, ca_pem, secrets) = (&cluster, ca_pem.as_str(), &secrets);
            let subject = Subject { cluster, ca_pem, secrets, rules, taken };
            match head(&subject, &mut state) {
                Ok(head) => send(head, state, &sender),
                // A caller that hung up does not want the answer.
                Err(error) => drop(sender.blocking_send(Err(failed(error)))),
            }
        });
        Ok(ReceiverStream::new(pieces))
    }

    async fn confirm_backup(
        &self,
        request: ConfirmBackupRequest,
    ) -> Result<ConfirmBackupResponse, Status> {
        let taken = request.create_time.and_then(|at| u64::try_from(at.seconds).ok());
        let taken = taken.filter(|seconds| *seconds > 0).ok_or_else(|| {
            let value = request.create_time.map_or_else(String::new, |at| at.to_string());
            invalid_field("BACKUP_TIME_INVALID", "create_time", &value, "is no time after 1970")
        })?;
        let taken = Timestamp(taken.saturating_mul(1_000));
        let operation = Operation::NoteBackup(NoteBackup { taken });
        self.store.change(&request.request_id, &request, operation).await?;
        Ok(ConfirmBackupResponse {})
    }
}
