//! The gate refuses another fleet in every text of a request, except the texts in `plain.txt`.

use std::{collections::BTreeSet, sync::LazyLock, time::Duration};

use fleet_client::Link;
use fleet_proto::v1::{GetCallerRequest, GrantRole, grant_service_client::GrantServiceClient};
use fleet_testbed::run;
use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor, Value,
};
use tonic::{Code, Request, Status, client::Grpc};
use tonic_prost::ProstCodec;

use super::two_fleets;

/// The entries of `plain.txt`, as pairs of a message and a field.
static PLAIN: LazyLock<BTreeSet<(&str, &str)>> = LazyLock::new(|| {
    let lines = include_str!("plain.txt").lines().filter(|line| !line.starts_with('#'));
    let lines = lines.filter_map(|line| line.split_once(' '));
    lines.flat_map(|(message, fields)| fields.split(' ').map(move |it| (message, it))).collect()
});

/// The fields that lead from a request to one of its values.
pub(super) type Path = Vec<FieldDescriptor>;

/// Returns the paths to all values of a message. No path enters the same field twice.
pub(super) fn paths(message: &MessageDescriptor, above: &[FieldDescriptor]) -> Vec<Path> {
    let below = |field: FieldDescriptor| {
        let path = [above, std::slice::from_ref(&field)].concat();
        match field.kind() {
            Kind::Message(inner) => paths(&inner, &path),
            _ => vec![path],
        }
    };
    message.fields().filter(|field| !above.contains(field)).flat_map(below).collect()
}

/// Returns the last field of a path that the protos declare. A map stands for its keys and values.
fn declared(path: &Path) -> &FieldDescriptor {
    path.iter().rfind(|field| !field.parent_message().is_map_entry()).unwrap()
}

/// Returns whether a path leads to a text that `plain.txt` does not list.
pub(super) fn may_name_fleet(path: &Path) -> bool {
    let is_listed = |field: &FieldDescriptor, suffix: &str| {
        let name = format!("{}{suffix}", field.name());
        [field.parent_message().name(), "*"].into_iter().any(|it| PLAIN.contains(&(it, &*name)))
    };
    path.last().unwrap().kind() == Kind::String
        && !is_listed(declared(path), "")
        && !path.iter().any(|field| is_listed(field, ".*"))
}

/// Sets the value at the end of a path, in the first item of each list.
pub(super) fn set(message: &mut DynamicMessage, path: &[FieldDescriptor], value: Value) {
    let (field, rest) = path.split_first().unwrap();
    let new = || Value::default_value(&field.kind());
    let fill = |slot: &mut Value| match slot {
        Value::Message(inner) => set(inner, rest, value),
        slot => *slot = value,
    };
    match message.get_field_mut(field) {
        Value::Map(entries) => {
            let mut entry = new();
            fill(&mut entry);
            let part =
                |it| entry.as_message().unwrap().get_field_by_number(it).unwrap().into_owned();
            entries.insert(part(1).into_map_key().unwrap(), part(2));
        }
        Value::List(items) => {
            items.resize_with(1, new);
            fill(&mut items[0]);
        }
        slot => fill(slot),
    }
}

/// Returns the methods that the holder of a link may call.
pub(super) async fn allowed(link: &Link) -> Vec<MethodDescriptor> {
    let caller = GrantServiceClient::new(link.clone()).get_caller(GetCallerRequest {}).await;
    let names = caller.unwrap().into_inner().methods;
    let mut all = crate::every_method::methods();
    all.retain(|method| names.iter().any(|name| name == method.name()));
    all
}

/// Makes a call, and waits up to a second for its first answer.
pub(super) async fn call(
    link: &Link,
    method: &MethodDescriptor,
    request: DynamicMessage,
) -> Result<(), Status> {
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let mut grpc = Grpc::new(link.clone());
    grpc.ready().await.unwrap();
    let codec = ProstCodec::<DynamicMessage, ()>::default();
    let answer =
        grpc.streaming(Request::new(tokio_stream::once(request)), path.parse().unwrap(), codec);
    let answer = tokio::time::timeout(Duration::from_secs(1), answer).await;
    answer.map_err(|_| Status::cancelled("the call waits"))?.map(drop)
}

/// Returns whether the gate refuses the other fleet in a text, in one of the forms of a name.
async fn is_known(link: &Link, method: &MethodDescriptor, path: &Path) -> bool {
    for name in ["fleets/theirs", "theirs", "theirs/a"] {
        let mut request = DynamicMessage::new(method.input());
        set(&mut request, path, Value::String(name.into()));
        let is_of_gate =
            |it: Status| it.code() == Code::PermissionDenied && it.message().contains("theirs");
        if call(link, method, request).await.is_err_and(is_of_gate) {
            return true;
        }
    }
    false
}

#[test]
fn the_gate_knows_every_field_that_names_a_fleet() {
    run(async |bed| {
        let [deployer, _] = two_fleets(bed).await;
        let mut links = vec![deployer];
        for role in [GrantRole::Operator, GrantRole::Owner, GrantRole::Caller, GrantRole::Viewer] {
            let token = bed.grant(&format!("g{}", links.len()), role, &["ours"]).await;
            links.push(bed.node(1).with_token(&token));
        }
        let mut tried = BTreeSet::new();
        let mut unknown = BTreeSet::new();
        for link in &links {
            let methods = allowed(link).await;
            for method in methods.iter().filter(|it| tried.insert(it.full_name().to_owned())) {
                for path in paths(&method.input(), &[]).into_iter().filter(may_name_fleet) {
                    if !is_known(link, method, &path).await {
                        unknown.insert(declared(&path).full_name().to_owned());
                    }
                }
            }
        }
        assert!(tried.len() > 70, "{tried:?}");
        assert!(
            unknown.is_empty(),
            "let crates/kernel/proto/src/inspect.rs find these fields, or list them in plain.txt if they \
             name no fleet: {unknown:#?}"
        );
    });
}
