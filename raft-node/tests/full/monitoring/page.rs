//! The status page, while a cluster loses one node after the other.

use std::path::Path;

use testkit::etcd::Http;
use testkit::{eventually, eventually_blocking};

use crate::browser::Browser;
use crate::nodes::{self, name, write};

/// Waits until each selector's element shows its words, all in the same rendering of the page.
#[track_caller]
fn shows(browser: &mut Browser, expected: &[(&str, &str)]) {
    let has = serde_json::json!(expected);
    let check = format!(
        "{has}.every(([selector, words]) => document.querySelector(selector)?.innerText.includes(words)) \
         || document.body.innerText"
    );
    eventually_blocking("the page shows the words", || match browser.evaluate(&check).as_str() {
        Some(text) => Err(format!("{expected:?} is not in:\n{text}")),
        None => Ok(()),
    });
}

/// Clicks the link in the header until it has the `next` text. A refresh may overtake a click.
fn follow(browser: &mut Browser, next: &str) {
    browser.evaluate(&format!(
        "if (document.querySelector('header a').text != '{next}') {{
            window.clicked ??= [document.querySelector('header a').click()];
            throw 'not yet';
        }}"
    ));
}

/// Pauses the page, and checks that it fits a wide and a narrow window. With `RAFT_TEST_SCREENSHOTS`, leaves pictures
/// in that folder.
fn fits(browser: &mut Browser, state: &str) {
    follow(browser, "resume");
    assert_eq!(browser.evaluate("document.querySelectorAll('[http-equiv=refresh]').length"), 0);
    for (width, scheme, columns) in [(320, "dark", 1), (1280, "light", 3)] {
        browser.show_as(width, scheme);
        let too_wide = "[...document.querySelectorAll('html, body *')]
            .filter(it => it.clientWidth > 0 && it.scrollWidth > it.clientWidth).map(it => it.tagName).join()";
        assert_eq!(browser.evaluate(too_wide), "", "{state}, {width} pixels");
        let places = "new Set([...document.querySelectorAll('article')].map(it => it.offsetLeft)).size";
        assert_eq!(browser.evaluate(places), columns, "{state}, {width} pixels");
        if let Some(folder) = std::env::var_os("RAFT_TEST_SCREENSHOTS") {
            browser.screenshot(&Path::new(&folder).join(format!("{state}-{width}.png")));
        }
    }
    assert_eq!(browser.evaluate("document.scripts.length + performance.getEntriesByType('resource').length"), 0);
    follow(browser, "pause");
}

#[tokio::test]
async fn the_page_follows_a_cluster_from_health_to_the_loss_of_its_majority() {
    let mut browser = Browser::start();
    let (mut cluster, ports) = nodes::start();
    let (leader, _) = nodes::leader(&ports).await;
    let (viewed, third) = (ports[&cluster.others(leader)[0]], cluster.others(leader)[1]);
    let response = Http::get(viewed, "/").await;
    assert_eq!(response.status, 200);
    assert!(response.headers["content-security-policy"].as_bytes().starts_with(b"default-src 'none'"));

    // The charts begin with the second sample.
    eventually("the page has charts", async || {
        write(&cluster);
        let page = Http::get(viewed, "/").await.text().await;
        if page.contains("99 % within") || page.contains("over 1 %") { Ok(()) } else { Err(page) }
    })
    .await;
    // A follower's page, too, has what only the leader and the third node know.
    browser.open(&format!("http://{viewed}/"));
    let (card, address) = (format!("#node-{third}"), cluster.address(third));
    let healthy = [
        ("h1", "Healthy"),
        ("#verdict", "3 of 3"),
        (".leads", "leader"),
        (".members", "is up to date"),
        (&card, &name(third)),
        (&card, &address),
        (&card, " free"),
        (&card, "expires in 36"),
        (&card, "Last backup"),
        ("figure:nth-child(1)", "peak"),
        ("figure:nth-child(3)", "s on average"),
    ];
    shows(&mut browser, &healthy);
    fits(&mut browser, "healthy");

    // From here on, the page must refresh itself.
    cluster.kill(third);
    write(&cluster);
    let down = [
        ("h1", "Needs attention"),
        ("#problems", &format!("Node {third} does not answer. If another voter fails, writes stop.")),
        ("#problems", &format!("raft-node member replace {third}")),
        (&card, "not heard for"),
    ];
    shows(&mut browser, &down);
    fits(&mut browser, "node-down");

    cluster.kill(leader);
    let lost = [("h1", "No leader"), ("#problems", "A quorum is 2 of 3 voters, with 1 up"), (&card, &address)];
    shows(&mut browser, &lost);
    fits(&mut browser, "no-leader");
    assert_eq!(Http::metric(viewed, "raft_ready").await, Some(0));
}
