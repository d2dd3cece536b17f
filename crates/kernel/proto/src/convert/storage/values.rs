//! Stored forms of numbers, names, options and collections.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use fleet_core::model::{FleetPrefix, UniqueId};
use fleet_types::{
    AgentId, AgentName, ClusterId, Day, Epoch, ExactVersion, FleetName, Generation, GrantName,
    Group, HostPattern, Labels, LeaseProfile, Money, NodeId, NodeName, NotifierName, RequestId,
    Revision, RouteName, RuntimeName, ScheduleName, SecretName, TaskId, Timestamp, TokenId,
    Version,
};

use super::{
    Malformed, Result,
    pair::{Stored, get},
};

/// Stores values as they are.
macro_rules! unchanged {
    ($($plain:ty),+) => {$(
        impl Stored<Self> for $plain {
            fn put(&self) -> Self {
                Clone::clone(self)
            }

            fn get(stored: Self) -> Result<Self> {
                Ok(stored)
            }
        }
    )+};
}

unchanged!(bool, u32, u64, i32, String, Vec<u8>);

transparent!(NodeId { 0 } => u64);
transparent!(Epoch { 0 } => u64);
transparent!(Generation { 0 } => u64);
transparent!(Revision { 0 } => u64);
transparent!(Timestamp { 0 } => u64);
transparent!(TaskId { 0 } => u64);
transparent!(Money { 0 } => u64);
transparent!(Day { 0 } => u32);

/// Stores a value in a type that can hold more, because protobuf lacks the exact type.
macro_rules! widened {
    ($plain:ty => $wire:ty, $what:literal) => {
        impl Stored<$wire> for $plain {
            fn put(&self) -> $wire {
                (*self).into()
            }

            fn get(stored: $wire) -> Result<Self> {
                stored.try_into().or(Err(Malformed::Field($what)))
            }
        }
    };
}

widened!(u8 => u32, "number");
widened!(u16 => u32, "port");
widened!([u8; 32] => Vec<u8>, "hash");

/// Stores values as their text. An error names `$what`.
macro_rules! as_text {
    ($($plain:ty: $what:literal,)+) => {$(
        impl Stored<String> for $plain {
            fn put(&self) -> String {
                self.to_string()
            }

            fn get(stored: String) -> Result<Self> {
                stored.parse().or(Err(Malformed::Field($what)))
            }
        }
    )+};
}

as_text! {
    AgentId: "agent",
    AgentName: "agent",
    ClusterId: "cluster id",
    ExactVersion: "version",
    FleetName: "fleet",
    FleetPrefix: "prefix",
    GrantName: "grant",
    Group: "group",
    HostPattern: "allowed host",
    LeaseProfile: "profile",
    NodeName: "node name",
    NotifierName: "notifier",
    RequestId: "request id",
    RouteName: "route",
    RuntimeName: "runtime",
    ScheduleName: "schedule",
    SecretName: "secret",
    TokenId: "token id",
    UniqueId: "unique id",
    Version: "version",
}

impl Stored<String> for Box<str> {
    fn put(&self) -> String {
        self.to_string()
    }

    fn get(stored: String) -> Result<Self> {
        Ok(stored.into())
    }
}

impl Stored<Vec<u8>> for Arc<[u8]> {
    fn put(&self) -> Vec<u8> {
        self.to_vec()
    }

    fn get(stored: Vec<u8>) -> Result<Self> {
        Ok(stored.into())
    }
}

impl Stored<BTreeMap<String, String>> for Labels {
    fn put(&self) -> BTreeMap<String, String> {
        self.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    fn get(stored: BTreeMap<String, String>) -> Result<Self> {
        Self::new(stored).or(Err(Malformed::Field("labels")))
    }
}

impl<T: Stored<W>, W> Stored<Option<W>> for Option<T> {
    fn put(&self) -> Option<W> {
        self.as_ref().map(T::put)
    }

    fn get(stored: Option<W>) -> Result<Self> {
        stored.map(T::get).transpose()
    }
}

/// Stores `None` as zero or as an empty value, if the stored field cannot be absent.
macro_rules! none_as_default {
    ($($wire:ty),+) => {$(
        impl<T: Stored<$wire>> Stored<$wire> for Option<T> {
            fn put(&self) -> $wire {
                self.as_ref().map(T::put).unwrap_or_default()
            }

            fn get(stored: $wire) -> Result<Self> {
                if stored == <$wire>::default() { Ok(None) } else { T::get(stored).map(Some) }
            }
        }
    )+};
}

none_as_default!(u32, u64, String, Vec<u8>);

impl<T: Stored<W>, W> Stored<W> for Box<T> {
    fn put(&self) -> W {
        T::put(self)
    }

    fn get(stored: W) -> Result<Self> {
        T::get(stored).map(Self::new)
    }
}

impl<T: Stored<W>, W> Stored<W> for Arc<T> {
    fn put(&self) -> W {
        T::put(self)
    }

    fn get(stored: W) -> Result<Self> {
        T::get(stored).map(Self::new)
    }
}

// Loops fill the maps and decode the lists below, because a `collect` into a map or a `Result`
// compiles much more code for each pair of types.

impl<T: Stored<W>, W> Stored<Vec<W>> for Vec<T> {
    fn put(&self) -> Vec<W> {
        self.iter().map(T::put).collect()
    }

    fn get(stored: Vec<W>) -> Result<Self> {
        let mut values = Self::with_capacity(stored.len());
        for value in stored {
            values.push(T::get(value)?);
        }
        Ok(values)
    }
}

impl<T: Stored<W>, W> Stored<Vec<W>> for Box<[T]> {
    fn put(&self) -> Vec<W> {
        self.iter().map(T::put).collect()
    }

    fn get(stored: Vec<W>) -> Result<Self> {
        get(stored).map(Vec::<T>::into_boxed_slice)
    }
}

impl<T: Stored<W> + Ord, W> Stored<Vec<W>> for BTreeSet<T> {
    fn put(&self) -> Vec<W> {
        self.iter().map(T::put).collect()
    }

    fn get(stored: Vec<W>) -> Result<Self> {
        let mut values = Self::new();
        for value in stored {
            values.insert(T::get(value)?);
        }
        Ok(values)
    }
}

impl<K: Stored<WK> + Ord, V: Stored<WV>, WK: Ord, WV> Stored<BTreeMap<WK, WV>> for BTreeMap<K, V> {
    fn put(&self) -> BTreeMap<WK, WV> {
        let mut stored = BTreeMap::new();
        for (key, value) in self {
            stored.insert(K::put(key), V::put(value));
        }
        stored
    }

    fn get(stored: BTreeMap<WK, WV>) -> Result<Self> {
        let mut map = Self::new();
        for (key, value) in stored {
            map.insert(K::get(key)?, V::get(value)?);
        }
        Ok(map)
    }
}

/// Stores a map as a list with one message for each entry.
impl<K: Clone + Ord, V: Clone, W> Stored<Vec<W>> for BTreeMap<K, V>
where
    (K, V): Stored<W>,
{
    fn put(&self) -> Vec<W> {
        self.iter().map(|(key, value)| (key.clone(), value.clone()).put()).collect()
    }

    fn get(stored: Vec<W>) -> Result<Self> {
        let mut map = Self::new();
        for entry in stored {
            let (key, value) = <(K, V)>::get(entry)?;
            map.insert(key, value);
        }
        Ok(map)
    }
}

/// Stores a list of named values as a map. Such a list needs less memory than a map.
macro_rules! as_map {
    ($($list:ty),+) => {$(
        impl<V: Stored<W>, W> Stored<BTreeMap<String, W>> for $list {
            fn put(&self) -> BTreeMap<String, W> {
                let mut stored = BTreeMap::new();
                for (name, value) in self.iter() {
                    stored.insert(name.clone(), V::put(value));
                }
                stored
            }

            fn get(stored: BTreeMap<String, W>) -> Result<Self> {
                let mut list: Vec<(String, V)> = Vec::with_capacity(stored.len());
                for (name, value) in stored {
                    list.push((name, V::get(value)?));
                }
                Ok(list.into())
            }
        }
    )+};
}

as_map!(Vec<(String, V)>, Box<[(String, V)]>);
