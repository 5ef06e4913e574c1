//! Submits records.

use godwit_protocol::{Message, RecordId};
use tokio::sync::oneshot;

use super::settled;
use crate::api::request::Reply;
use crate::daemon::{Fatal, Host};

impl Host {
    pub(super) fn submit(&mut self, message: Message, reply: Reply<RecordId>) -> Result<(), Fatal> {
        let id = self.append(message)?;
        let (fate, told) = oneshot::channel();
        self.waiting.insert(id, fate);
        tokio::spawn(async move { reply.send(settled(told.await).map(|()| id)) });
        Ok(())
    }
}
