//! Packs the files of a message, so that a node of an earlier release refuses the message.
//!
//! Such a node drops unknown fields, and would deliver the text alone. The text therefore travels
//! in `caption`, and the node sees an empty message.

use std::mem;

use tonic::{Code, Status};

use crate::{
    error::{reason, status},
    v1::{Attachment, SendMessageRequest},
};

impl SendMessageRequest {
    /// Adds files to a message that has its final text. An empty list changes nothing.
    pub fn attach(&mut self, attachments: Vec<Attachment>) {
        if !attachments.is_empty() {
            self.caption = mem::take(&mut self.text);
            self.attachments = attachments;
        }
    }

    /// Returns `BUILD_TOO_OLD` if the refusal shows that `node` knows no attachments, and otherwise
    /// the same refusal.
    pub fn explain_refusal(&self, refusal: Status, node: &str) -> Status {
        let is_unknown: bool = reason(&refusal)
            .map_or(refusal.code() == Code::OutOfRange, |reason| reason == "MESSAGE_EMPTY");
        if self.attachments.is_empty() || !is_unknown {
            return refusal;
        }
        let why: String = format!(
            "{node} runs an older version of fleet-cluster, which takes no files: upgrade the node"
        );
        status(Code::FailedPrecondition, "BUILD_TOO_OLD", why, &[])
    }
}
