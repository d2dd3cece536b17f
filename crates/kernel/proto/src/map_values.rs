//! Stands in for `prost` in the messages of the public API, and writes empty messages in maps.
//!
//! prost leaves out a map's value that equals its default. The protobuf library of Node.js reads a
//! missing message as `null`, and then fails to parse the whole response.

pub(crate) use prost::*;

pub(crate) mod encoding {
    pub(crate) use prost::encoding::*;

    pub(crate) mod btree_map {
        use std::{any::TypeId, collections::BTreeMap};

        pub(crate) use prost::encoding::btree_map::*;
        use prost::{
            bytes::BufMut,
            encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len},
        };

        /// Field numbers within an entry of a map.
        const KEY: u32 = 1;
        const VALUE: u32 = 2;

        /// Empty texts and zeros stay out, because the leader recognises a repeated request by its
        /// bytes, and an earlier release may have taken the first attempt.
        fn written<T: Default + PartialEq + 'static>(part: &T) -> Option<&T> {
            let scalars = [TypeId::of::<String>(), TypeId::of::<u32>(), TypeId::of::<u64>()];
            (!scalars.contains(&TypeId::of::<T>()) || *part != T::default()).then_some(part)
        }

        pub(crate) fn encode<K, V, B: BufMut>(
            put_key: impl Fn(u32, &K, &mut B),
            key_bytes: impl Fn(u32, &K) -> usize,
            put_value: impl Fn(u32, &V, &mut B),
            value_bytes: impl Fn(u32, &V) -> usize,
            tag: u32,
            map: &BTreeMap<K, V>,
            buffer: &mut B,
        ) where
            K: Default + PartialEq + 'static,
            V: Default + PartialEq + 'static,
        {
            for (key, value) in map.iter().map(|(key, value)| (written(key), written(value))) {
                let bytes: usize = key.map_or(0, |it| key_bytes(KEY, it))
                    + value.map_or(0, |it| value_bytes(VALUE, it));
                encode_key(tag, WireType::LengthDelimited, buffer);
                encode_varint(bytes as u64, buffer);
                if let Some(key) = key {
                    put_key(KEY, key, buffer);
                }
                if let Some(value) = value {
                    put_value(VALUE, value, buffer);
                }
            }
        }

        pub(crate) fn encoded_len<K, V>(
            key_bytes: impl Fn(u32, &K) -> usize,
            value_bytes: impl Fn(u32, &V) -> usize,
            tag: u32,
            map: &BTreeMap<K, V>,
        ) -> usize
        where
            K: Default + PartialEq + 'static,
            V: Default + PartialEq + 'static,
        {
            let of_entry = |(key, value): (&K, &V)| {
                let bytes: usize = written(key).map_or(0, |it| key_bytes(KEY, it))
                    + written(value).map_or(0, |it| value_bytes(VALUE, it));
                key_len(tag) + encoded_len_varint(bytes as u64) + bytes
            };
            map.iter().map(of_entry).sum()
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use crate::v1::{GetFleetResponse, RouteHealth};

    #[test]
    fn a_map_writes_an_empty_message_but_no_empty_text() {
        let route_health = [("r".into(), RouteHealth::default())].into();
        let messages = GetFleetResponse { route_health, ..Default::default() };
        assert_eq!(messages.encode_to_vec(), b"\x12\x05\x0a\x01r\x12\x00");
        assert_eq!(messages.encoded_len(), 7);
        let failing_agents = [("a".into(), String::new())].into();
        let texts = RouteHealth { failing_agents, ..Default::default() };
        assert_eq!(texts.encode_to_vec(), b"\x12\x03\x0a\x01a");
        assert_eq!(texts.encoded_len(), 5);
    }
}
