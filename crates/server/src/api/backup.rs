//! `fleet.v1.BackupService`.

use std::{
    fs::File,
    io::{Cursor, Read},
};

use fleet_core::{NoteBackup, Operation};
use fleet_proto::{
    error::{invalid_field, status},
    v1::{
        ConfirmBackupRequest, ConfirmBackupResponse, CreateBackupRequest, CreateBackupResponse,
        backup_service_server::BackupService,
    },
};
use fleet_runtime::clock;
use fleet_types::Timestamp;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

use super::Api;
use crate::backup::{Subject, head};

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

#[tonic::async_trait]
impl BackupService for Api {
    type CreateBackupStream = ReceiverStream<Result<CreateBackupResponse, Status>>;

    async fn create_backup(
        &self,
        _: Request<CreateBackupRequest>,
    ) -> Result<Response<Self::CreateBackupStream>, Status> {
        self.linearize().await?;
        let taken = clock::now();
        let mut state = self.raft.copy_state().await.map_err(failed)?;
        let (cluster, secrets) = (self.identity.cluster.clone(), self.secrets.clone());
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
        Ok(Response::new(ReceiverStream::new(pieces)))
    }

    async fn confirm_backup(
        &self,
        request: Request<ConfirmBackupRequest>,
    ) -> Result<Response<ConfirmBackupResponse>, Status> {
        let request = request.into_inner();
        let taken = request.create_time.and_then(|at| u64::try_from(at.seconds).ok());
        let taken = taken.filter(|seconds| *seconds > 0).ok_or_else(|| {
            let value = request.create_time.map_or_else(String::new, |at| at.to_string());
            invalid_field("BACKUP_TIME_INVALID", "create_time", &value, "is no time after 1970")
        })?;
        let taken = Timestamp(taken.saturating_mul(1_000));
        let operation = Operation::NoteBackup(NoteBackup { taken });
        self.change(&request.request_id, &request, operation).await?;
        Ok(Response::new(ConfirmBackupResponse {}))
    }
}
