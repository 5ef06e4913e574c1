//! `Tagged`: a container or handoff record with attributes.

use serde::{Deserialize, Deserializer, Serialize};

use super::Message;
use super::abort::Abort;
use super::bid::{Bid, Decline};
use super::done::Done;
use super::offer::Offer;
use super::receipt::{Ready, Receipt};
use super::register::{Register, Retire};
use crate::attributes::Attributes;

/// A record with attributes. [`Message::with_attributes`] makes one and [`Message::untagged`] reads it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tagged {
    #[serde(deserialize_with = "taggable")]
    pub(super) message: Message,
    pub(super) attributes: Attributes,
}

/// The first variants of [`Message`], in its order. Decoding through this type keeps `Tagged` from nesting.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Taggable {
    Register(Register),
    Retire(Retire),
    Offer(Offer),
    Bid(Bid),
    Decline(Decline),
    Ready(Ready),
    Receipt(Receipt),
    Abort(Abort),
    Done(Done),
}

fn taggable<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Message, D::Error> {
    Ok(match Taggable::deserialize(deserializer)? {
        Taggable::Register(body) => Message::Register(body),
        Taggable::Retire(body) => Message::Retire(body),
        Taggable::Offer(body) => Message::Offer(body),
        Taggable::Bid(body) => Message::Bid(body),
        Taggable::Decline(body) => Message::Decline(body),
        Taggable::Ready(body) => Message::Ready(body),
        Taggable::Receipt(body) => Message::Receipt(body),
        Taggable::Abort(body) => Message::Abort(body),
        Taggable::Done(body) => Message::Done(body),
    })
}

#[cfg(test)]
mod tests {
    use alloc::boxed::Box;

    use super::*;
    use crate::codec::{decode, encode};
    use crate::id::OfferId;
    use crate::version::RestoreHost;

    #[test]
    fn a_tagged_record_round_trips_and_does_not_nest() {
        let attributes = Attributes::default().with(&RestoreHost { cgroup: 2, page_size: 4096, criu: 1 });
        let plain = Message::Ready(Ready { offer: OfferId([1; 32]), attempt: 1 });
        let tagged = plain.clone().with_attributes(attributes.clone());
        assert_eq!(decode(&encode(&tagged).unwrap()), Ok(tagged.clone()));
        assert_eq!((tagged.untagged(), tagged.attributes(), tagged.name()), (&plain, &attributes, "ready"));
        assert_eq!(tagged.clone().with_attributes(attributes.clone()), tagged);
        assert_eq!(tagged.clone().with_attributes(Attributes::default()), plain);

        let nested = Message::Tagged(Box::new(Tagged { message: tagged, attributes }));
        assert!(decode::<Message>(&encode(&nested).unwrap()).is_err());
    }
}
