//! Packs the files of a message.
//!
//! The text of such a message travels in `caption`, because nodes refuse `text` beside attachments.

use std::mem;

use crate::v1::{Attachment, SendMessageRequest};

impl SendMessageRequest {
    /// Adds files to a message that has its final text. An empty list changes nothing.
    pub fn attach(&mut self, attachments: Vec<Attachment>) {
        if !attachments.is_empty() {
            self.caption = mem::take(&mut self.text);
            self.attachments = attachments;
        }
    }
}
