//! Calls add up to a bill.

use cluster_tests::{CALM, Cluster, SHORT_TRIAL, until};

use crate::models::{URL, assert_answer, call, usage, with_routes};

fn chat(cluster: &Cluster, model: &str, status: u16) {
    assert_answer(&call(cluster, "f/a", "main/chat/completions", model, false), status, "");
}

/// Returns route, model, calls, unpriced calls and cost of each line of this month's bill.
fn bill(cluster: &Cluster, options: &[&str]) -> Vec<String> {
    let today = cluster.json(&["usage"])["lastDay"].as_str().unwrap().to_owned();
    let csv = cluster.ok(&[&["usage", "f", "--month", &today[..7], "-o", "csv"], options].concat());
    let line = |line: &str| {
        [4, 5, 6, 14, 15].map(|at| line.split(',').nth(at).unwrap()).join(",").replace('"', "")
    };
    assert_eq!(line(csv.lines().next().unwrap()), "route,model,calls,unpriced_calls,cost");
    csv.lines().skip(1).map(line).collect()
}

/// Sets a price, and waits until the node has the price, which travels with a new route.
fn set_price(cluster: &Cluster, price: &str, marker: &str) {
    let route = format!("{marker}:api=openai,url={URL}");
    cluster.ok(&["fleet", "update", "f", "--price", price, "--route", &route]);
    until(30, "the new route", || {
        call(cluster, "f/a", &format!("{marker}/chat/completions"), "m", false)
            .out
            .contains("hello from")
            .then_some(())
    });
}

#[test]
fn a_call_keeps_the_price_of_its_time() {
    let (cluster, _provider) = with_routes(1, CALM);
    chat(&cluster, "m", 200);
    chat(&cluster, "=1+1", 200);
    set_price(&cluster, "main/m,call=0.1", "y");
    chat(&cluster, "m", 200);
    set_price(&cluster, "main/m,call=0.2", "z");
    chat(&cluster, "m", 200);
    usage(&cluster, 6);
    assert_eq!(bill(&cluster, &[])[..2], ["main,'=1+1,1,1,", "main,m,3,1,0.30"]);
    assert_eq!(bill(&cluster, &["--reprice"])[1], "main,m,3,0,0.60");
    assert!(cluster.cli(&["status"]).out.contains("USAGE_UNPRICED"));
    assert_eq!(cluster.cli(&["status", "-o", "csv"]).code, 2);

    cluster.ok(&["agent", "update", "f/a", "--cost-per-month", "3", "--model", "main/new"]);
    let table = cluster.ok(&["usage"]);
    assert!(table.contains("0.30+unpriced (10 %)"), "{table}");
    assert!(cluster.cli(&["status"]).out.contains("PRICE_MISSING"));
}

#[test]
fn prices_and_budgets_of_a_manifest_are_exact_and_exported() {
    let cluster = Cluster::hosts(1).timers(SHORT_TRIAL).form(1, CALM);
    let limits = "tokens_per_month: 5M, cost_per_day: 0.10, cost_per_month: 9999999999.000000001, \
                  calls_per_minute: 9";
    let manifest = format!(
        "fleets:\n  f: {{{limits}, models: {{main: {{api: openai, url: '{URL}'}}}}, \
         prices: {{main/gpt-4.1*: {{input: 2, output: 8.0, cached_input: 0}}}}, \
         agents: {{a: {{runtime: exec, command: [sleep, '999'], {limits}}}}}}}"
    );
    let apply = |text: &str| {
        let said = cluster.cli_with(&["apply", "-f", "-"], text);
        assert_eq!(said.code, 0, "{said:?}");
        cluster.json(&["fleet", "get", "f"])["fleet"].clone()
    };
    let fleet = apply(&manifest);
    assert_eq!(fleet["prices"]["main/gpt-4.1*"]["cachedInput"], "0.00");
    let (export, pid) = (cluster.ok(&["export"]), cluster.agent("f/a")["pid"].clone());
    assert_eq!(export.matches("9999999999.000000001").count(), 2, "{export}");
    assert_eq!((&apply(&manifest), &apply(&export)), (&fleet, &fleet));
    assert_eq!(apply(&manifest.replace("0.10", "0.2"))["costPerDay"], "0.20");
    assert!(cluster.ok(&["agent", "get", "f/a"]).contains("0.20 in money a day"));
    assert_eq!(cluster.agent("f/a")["pid"], pid);
    cluster.ok(&["fleet", "update", "f", "--price=main/*,call=1", "--remove-price=main/gpt-4.1*"]);
    let sheet = cluster.ok(&["fleet", "get", "f"]);
    assert!(sheet.contains("main/*,call=1.00") && !sheet.contains("gpt"), "{sheet}");
}
