//! The files of the page, which are part of the program.

macro_rules! script {
    ($name:literal) => {
        (concat!("/", $name), "text/javascript", include_str!(concat!("../assets/", $name)))
    };
}

/// The parser of Markdown, with the license that must accompany each copy.
const MARKED: &str = concat!(
    "/*\n",
    include_str!("../assets/vendor/marked-license.txt"),
    "*/\n",
    include_str!("../assets/vendor/marked.js"),
);

/// The files of the page, each with its path and its type.
const FILES: &[(&str, &str, &str)] = &[
    ("/", "text/html; charset=utf-8", include_str!("../assets/index.html")),
    ("/page.css", "text/css", include_str!("../assets/page.css")),
    ("/fleet.css", "text/css", include_str!("../assets/fleet.css")),
    ("/icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
    ("/vendor/marked.js", "text/javascript", MARKED),
    script!("action-log.js"),
    script!("agent.js"),
    script!("approvals.js"),
    script!("bill.js"),
    script!("bounds.js"),
    script!("channels.js"),
    script!("chat.js"),
    script!("cluster.js"),
    script!("conversation.js"),
    script!("conversations.js"),
    script!("dom.js"),
    script!("edit.js"),
    script!("figures.js"),
    script!("first-fleet.js"),
    script!("fleet.js"),
    script!("forms.js"),
    script!("guest-files.js"),
    script!("health.js"),
    script!("invitations.js"),
    script!("knowledge.js"),
    script!("loss.js"),
    script!("main.js"),
    script!("maintenance.js"),
    script!("manage.js"),
    script!("markdown.js"),
    script!("member.js"),
    script!("new-owner.js"),
    script!("node.js"),
    script!("notifiers.js"),
    script!("now.js"),
    script!("obstacles.js"),
    script!("parts.js"),
    script!("screen.js"),
    script!("server.js"),
    script!("silence.js"),
    script!("tasks.js"),
    script!("transcript.js"),
    script!("usage.js"),
];

/// The further files of the web chat, which the owners' page does not load.
const OF_VISITORS: &[(&str, &str, &str)] = &[
    ("/visitor.html", "text/html; charset=utf-8", include_str!("../assets/visitor.html")),
    ("/visitor.css", "text/css", include_str!("../assets/visitor.css")),
    script!("visitor.js"),
    script!("visitor-texts.js"),
    script!("visitor-view.js"),
    script!("widget.js"),
];
/// The renderer that guest and owner share.
const SHARED: [&str; 3] = ["/markdown.js", "/dom.js", "/vendor/marked.js"];

/// Like [`find`], for a file of the web chat.
pub(crate) fn find_for_visitor(path: &str) -> Option<(&'static str, String)> {
    find_in(if SHARED.contains(&path) { FILES } else { OF_VISITORS }, path)
}

/// Returns the type and the text of the file at a path.
///
/// A debug build prefers the folder in `FLEET_PAGE_ASSETS`, so that an edit needs no build.
pub(crate) fn find(path: &str) -> Option<(&'static str, String)> {
    find_in(FILES, path)
}

fn find_in(files: &[(&str, &'static str, &str)], path: &str) -> Option<(&'static str, String)> {
    let (path, kind, text) = files.iter().find(|(known, ..)| *known == path)?;
    let name = if *path == "/" { "/index.html" } else { path };
    let folder = std::env::var("FLEET_PAGE_ASSETS").ok().filter(|_| cfg!(debug_assertions));
    let edited = folder.and_then(|folder| std::fs::read_to_string(folder + name).ok());
    Some((kind, edited.unwrap_or_else(|| (*text).into())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_file_waits_for_a_script_to_import_it() {
        let (_, _, index) = FILES[0];
        for (path, ..) in &FILES[1..] {
            assert!(index.contains(&format!("{:?}", &path[1..])), "index.html lacks {path}");
        }
    }
}
