//! Tasks take and give files over HTTP, and have whole results, a list and a log.

use fleet_proto::v1::GrantRole;
use fleet_testbed::{
    Outcome,
    http::{Answer, Client},
    run,
};
use hyper::Request;
use serde_json::{Value, json};

use crate::http_api::{assert_has, open_shop, program};

fn form(files: &[(&str, &str)]) -> String {
    let part = |names: &str, data: &str| {
        format!("--edge\r\nContent-Disposition: form-data; {names}\r\n\r\n{data}\r\n")
    };
    let mut form = part("name=task", r#"{"agent": "shop/web-1", "text": "copy"}"#);
    for (name, data) in files {
        form += &part(&format!("name=\"file\"; filename=\"{name}\""), data);
    }
    form + "--edge--\r\n"
}

async fn post_form(app: &Client, form: String) -> Answer {
    let app = app.with_header("content-type", "multipart/form-data; boundary=\"edge\"");
    app.send(Request::post("/v1/tasks?wait=20"), form).await
}

fn path(task: &Value, rest: &str) -> String {
    format!("/v1/tasks/{}/{rest}", task["id"].as_str().unwrap())
}

#[test]
fn files_go_in_and_out_unchanged() {
    run(async |bed| {
        let app = open_shop(bed).await;
        let tricky = "\0\r\n--edg".repeat(200_000);
        let whole = form(&[("src/ä; b.txt", &tricky), ("empty", "")]);
        let keyed = app.with_header("idempotency-key", "k");
        let task = post_form(&keyed, whole.clone()).await.json(201);
        assert_eq!(post_form(&keyed, whole).await.json(200)["id"], task["id"]);
        assert_eq!(task["result_file_count"], 2, "{task}");
        let files = app.get(&path(&task, "files")).await.json(200);
        assert_eq!(files["files"][1]["size_bytes"], tricky.len());
        assert!(app.get(&path(&task, "files/src/%C3%A4;%20b.txt")).await.body == tricky);
        assert_eq!(app.get(&path(&task, "files/empty")).await.body, "");
        app.get(&path(&task, "files/none")).await.json(404);
        let other = program(bed, "other", GrantRole::Caller, "shop").await;
        let viewer = program(bed, "guest", GrantRole::Viewer, "shop").await;
        for rest in ["result", "files", "files/empty", "log"] {
            other.get(&path(&task, rest)).await.json(404);
            viewer.get(&path(&task, rest)).await.json(403);
        }
        assert_eq!(other.get("/v1/tasks").await.json(200)["tasks"], json!([]));

        let good = form(&[("a", "x")]);
        for bad in [
            form(&[("../a", "x")]),
            form(&[("a", "x"), ("a", "y")]),
            good.replace("--edge--", ""),
            good.replace("=task", "=job"),
            good.replace("filename", "label"),
            good.replace("=task", &format!("=task; note={}", "x".repeat(9_000))),
            "x".repeat(1 << 20) + "\r\n" + &good,
        ] {
            post_form(&app, bad).await.json(400);
        }
        assert_eq!(bed.received("shop/web-1").len(), 1);

        let unusual = good.replace("edge", "==1==").replace("filename", "filename*=a; FileName");
        let app = app.with_header("content-type", "multipart/form-data; boundary===1==");
        let task = app.send(Request::post("/v1/tasks?wait=20"), unusual).await.json(201);
        assert_eq!(app.get(&path(&task, "files/a")).await.body, "x");
    });
}

#[test]
fn results_are_whole_and_tasks_are_listed() {
    run(async |bed| {
        let app = open_shop(bed).await;
        bed.script("shop/web-1", async |it| Outcome::Reply("x".repeat(it.text.parse().unwrap())));
        for (size, is_cut) in [(0, false), (100_000, false), (1_100_000, true)] {
            let job = json!({"agent": "shop/web-1", "text": size.to_string()});
            let task = app.post("/v1/tasks?wait=20", &job).await.json(201);
            assert_eq!(task["result_cut"], is_cut);
            assert_eq!(task["result"] == "x".repeat(size), !is_cut);
            let result = app.get(&path(&task, "result")).await;
            assert!(result.body == "x".repeat(size), "{:.300}", result.body);
            assert_eq!(result.headers["content-length"], size.to_string());
        }
        let job = json!({"agent": "shop/web-2", "text": "hang", "title": "Mail", "priority": 5});
        let open = app.post("/v1/tasks?wait=1", &job).await.json(201);
        assert_eq!(app.get(&path(&open, "result")).await.json(409)["error"]["code"], "NO_RESULT");
        let queued = app.post("/v1/tasks", &job).await.json(201);
        let log = app.get(&path(&queued, "log?offset=0")).await;
        assert!(log.status == 200 && log.headers["fleet-next-offset"] == "0", "{log:?}");

        let list = async |query: &str| app.get(&format!("/v1/tasks?{query}")).await;
        let running = &list("agent=shop%2Fweb-*&state=running,failed").await.json(200)["tasks"][0];
        assert_eq!(
            json!([running["id"], running["title"], running["priority"]]),
            json!([open["id"], "Mail", 5])
        );
        let page = list("page_size=3").await.json(200);
        let rest = list(&format!("page_token={}", page["next_page_token"].as_str().unwrap())).await;
        assert_eq!(rest.json(200)["tasks"].as_array().unwrap().len(), 2);
        for (query, word) in [("state=done", "done"), ("stat=x", "stat=x"), ("page_size=-1", "-1")]
        {
            assert_has(&list(query).await.json(400).to_string(), word);
        }
    });
}
