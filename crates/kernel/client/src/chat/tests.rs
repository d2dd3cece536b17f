//! Chats through a node that allows repeats, and whose connections break.

use futures::FutureExt;

use super::*;

/// Sends one part, and then breaks the connection. Without a part, it confirms no delivery.
struct Breaking(Option<SendMessageResponse>);

#[tonic::async_trait]
impl Transport for Breaking {
    async fn deliver(&self, message: &Message) -> Result<Response<Answers>, Status> {
        let broken = || Status::unavailable("broken");
        let first = message.attempt(|_| async { self.0.clone().ok_or_else(broken) }).await?;
        let mut response = Response::new(stream::iter([Ok(first), Err(broken())]).boxed());
        response
            .metadata_mut()
            .insert(REPEATS_HEADER, ChatRepeats::AfterLoss.word().parse().unwrap());
        Ok(response)
    }
}

#[tokio::test]
async fn only_text_that_the_caller_has_got_forbids_a_repeat() {
    let delta = |text: &str| SendMessageResponse {
        part: Some(Part::Delta(text.into())),
        ..Default::default()
    };
    for (shows_deltas, first, repeats) in [
        (true, delta("ye"), false),
        (true, delta(""), true),
        (false, delta("ye"), true),
        (false, SendMessageResponse { data: vec![1], ..Default::default() }, false),
    ] {
        let options = Options { shows_deltas, ..Options::default() };
        let mut chat = Chat::new(Breaking(Some(first)), SendMessageRequest::default(), options);
        chat.send().await.unwrap();
        let first = chat.next_part().await.unwrap();
        assert_eq!(chat.next_part().now_or_never().is_none(), repeats, "{first:?}");
    }
}

#[tokio::test]
async fn a_request_that_forbids_repeats_gets_none_after_an_unconfirmed_delivery() {
    let request = SendMessageRequest { repeats: ChatRepeats::Never.into(), ..Default::default() };
    let mut chat = Chat::new(Breaking(None), request, Options::default());
    assert!(matches!(chat.send().await, Err(SendError::Away(_))));
    assert!(matches!(chat.send().await, Err(SendError::Final(it)) if it.code() == Code::Aborted));
}
