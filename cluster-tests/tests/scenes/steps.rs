//! Reads a scene. `docs/internals/testing.md` describes the format.

/// The result that this build gives in place of the result of the last release.
pub struct Correction {
    /// The first cell of the row in the upgrade guide.
    pub name: String,
    pub code: i32,
    /// The standard output, with a space for each line break.
    pub out: String,
    pub ground: Option<Ground>,
}

/// The reason why this build may differ from the last release.
pub enum Ground {
    /// The result broke these words of that release's manual.
    Manual { page: String, words: String },
    /// The scene names the harm that the result could do.
    Danger,
    /// The scene names what users gain by the new result.
    Gain,
}

fn parse_ground(text: &str) -> Option<Ground> {
    let (page, words) = text.split_once(": ").filter(|it| it.1.split(' ').count() >= 5)?;
    Some(match page {
        "danger" => Ground::Danger,
        "gain" => Ground::Gain,
        _ => Ground::Manual { page: page.into(), words: words.into() },
    })
}

/// A script whose results are compared.
pub struct Step {
    pub line: usize,
    /// The exit code on the last release, so that no mistyped step passes by failing everywhere.
    pub code: i32,
    /// True if the output may gain lines and columns.
    pub is_for_people: bool,
    pub script: String,
    pub correction: Option<Correction>,
}

pub fn parse(scene: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for (line, text) in (1..).zip(scene.lines()) {
        if let Some(more) = text.strip_prefix("    ") {
            steps.last_mut().expect(text).script.extend(["\n", more]);
        } else if let Some(correction) = text.strip_prefix("  = ") {
            let (name, result) = correction.split_once(": ").expect(text);
            let (code, out) = result.split_once(' ').unwrap_or((result, ""));
            steps.last_mut().expect(text).correction = Some(Correction {
                name: name.into(),
                code: code.parse().expect(text),
                out: out.into(),
                ground: None,
            });
        } else if let Some(ground) = text.strip_prefix("  ! ") {
            let step = steps.last_mut().expect(text);
            step.correction.as_mut().expect(text).ground = parse_ground(ground);
        } else if !text.is_empty() && !text.starts_with('#') {
            let words: Vec<&str> = text.splitn(3, ' ').collect();
            let [code, sign @ ("$" | "~"), script] = words[..] else { panic!("no step: {text}") };
            steps.push(Step {
                line,
                code: code.parse().expect(text),
                is_for_people: sign == "~",
                script: script.into(),
                correction: None,
            });
        }
    }
    steps
}
