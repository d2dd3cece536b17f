//! A fleet with more than 1 MiB of files stores them compressed.

use fleet_proto::{
    convert::{compressed_files::compress, files::file_set},
    v1::{
        self, File, FileSet, fleet_service_client::FleetServiceClient,
        hosting_service_client::HostingServiceClient,
    },
};
use fleet_testbed::{Testbed, agent_request, run};
use rand::{Rng as _, SeedableRng as _};
use tonic::Status;

fn file(path: &str, content: Vec<u8>) -> Vec<File> {
    vec![File { path: path.into(), content, once: false, executable: true }]
}

fn plain(files: Vec<File>) -> FileSet {
    FileSet { files, ..FileSet::default() }
}

fn compressed(files: Vec<File>) -> FileSet {
    FileSet { compressed: compress(files).unwrap(), ..FileSet::default() }
}

fn noise(bytes: usize) -> Vec<u8> {
    let mut content: Vec<u8> = vec![0; bytes];
    rand_chacha::ChaCha8Rng::seed_from_u64(1).fill_bytes(&mut content);
    content
}

/// Creates an agent with files, and returns their digest.
async fn create(bed: &Testbed, agent: &str, set: FileSet) -> Result<String, Status> {
    bed.agents().create_agent(agent_request(agent, |spec| spec.files = Some(set))).await?;
    Ok(bed.get_agent(agent).await.spec.unwrap().files.unwrap().digest)
}

async fn stored(bed: &Testbed, fleet: &str, digest: &str) -> Vec<File> {
    let request = v1::GetFilesRequest { fleet: format!("fleets/{fleet}"), digest: digest.into() };
    let mut fleets = FleetServiceClient::new(bed.admin()).max_decoding_message_size(16 << 20);
    fleets.get_files(request).await.unwrap().into_inner().files.unwrap().files
}

#[test]
fn the_compressed_size_decides_what_fits_in_either_form_of_a_request() {
    run(async |bed| {
        bed.create_fleet("f").await;
        let small: Vec<File> = file("small", vec![1; 1 << 20]);
        let digest: String = create(bed, "f/a", plain(small.clone())).await.unwrap();
        assert_eq!(create(bed, "f/b", compressed(small)).await.unwrap(), digest);
        // The first set is stored as it is, and would fill the fleet if that size counted.
        create(bed, "f/c", plain(file("noise", noise(600_000)))).await.unwrap();
        let large: Vec<File> = file("large", vec![2; 5 << 20]);
        let digest: String = create(bed, "f/d", compressed(large.clone())).await.unwrap();
        assert!(stored(bed, "f", &digest).await == large);

        let both = FileSet { files: file("a", vec![]), ..compressed(file("a", vec![])) };
        for (set, expected) in [
            (plain(file("more", noise(600_000))), "even when compressed"),
            (compressed(file("more", vec![0; 2 << 20])), "at most 8388608"),
            (compressed(file("bomb", vec![0; 10 << 20])), "unpacks to more"),
            (compressed(file("../a", vec![])), "leaves HOME"),
            (compressed(vec![]), "has no files"),
            (FileSet { compressed: vec![1], ..FileSet::default() }, "is damaged"),
            (both, "state one of them"),
        ] {
            let refusal: Status = create(bed, "f/e", set).await.unwrap_err();
            assert!(refusal.message().contains(expected), "{expected}: {refusal:?}");
        }

        let copy = v1::CopyFleetRequest {
            name: "fleets/f".into(),
            fleet_id: "g".into(),
            ..Default::default()
        };
        HostingServiceClient::new(bed.admin()).copy_fleet(copy).await.unwrap();
        assert!(stored(bed, "g", &digest).await == large);
    });
}

#[test]
fn a_name_that_a_call_repeats_brings_no_files_past_the_limits() {
    run(async |bed| {
        bed.create_fleet("f").await;
        let large: Vec<File> = file("large", vec![0; 2 << 20]);
        let digest: String = file_set(large.clone()).unwrap().unwrap().digest;
        let requests = [Some(compressed(large)), None];
        let requests = requests.map(|set| agent_request("f/a", |spec| spec.files = set)).into();
        let parent = "fleets/f".into();
        let batch = v1::BatchCreateAgentsRequest { parent, requests, ..Default::default() };
        bed.agents().batch_create_agents(batch).await.unwrap_err();
        let request = v1::GetFilesRequest { fleet: "fleets/f".into(), digest };
        let found = FleetServiceClient::new(bed.admin()).get_files(request).await;
        assert_eq!(found.err().map(|it| it.code()), Some(tonic::Code::NotFound));
    });
}
