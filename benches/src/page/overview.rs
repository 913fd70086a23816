//! Overview at the beginning of the page: how many targets each part has met.

use std::collections::BTreeMap;

use super::opening;
use crate::goal::Goal;
use crate::table;

/// What the overview says of a section.
pub(super) struct Entry<'a> {
    pub(super) section: &'a str,
    pub(super) goals: &'a [Goal],
    /// The host took so much from the machine that the figures say little.
    pub(super) is_disturbed: bool,
}

/// A table of the parts in the order of `template`, from the targets of each section. `None` if there are none.
pub(super) fn overview<'a>(template: &str, entries: impl IntoIterator<Item = Entry<'a>>) -> Option<String> {
    // Keyed by the position of the heading, since some sections share one.
    let mut parts: BTreeMap<usize, (&str, [usize; 3], bool)> = BTreeMap::new();
    for Entry { section, goals, is_disturbed } in entries.into_iter().filter(|entry| !entry.goals.is_empty()) {
        let (at, title) = heading(template, section)?;
        let (_, counts, any_is_disturbed) = parts.entry(at).or_insert((title, [0; 3], false));
        *any_is_disturbed |= is_disturbed;
        for goal in goals {
            let column = if goal.doubt().is_some() { 2 } else { usize::from(!goal.is_met()) };
            counts[column] += 1;
        }
    }
    let mut shown = table::table(&["part", "met", "not met", "not certain"]);
    for (title, counts, is_disturbed) in parts.values() {
        let link = format!("[{title}](#{}){}", anchor(title), if *is_disturbed { " (disturbed)" } else { "" });
        shown.add_row([link].into_iter().chain(counts.map(|count| count.to_string())));
    }
    (!parts.is_empty()).then(|| shown.to_string())
}

/// Position and text of the heading under which a section has its figures.
fn heading<'a>(template: &'a str, section: &str) -> Option<(usize, &'a str)> {
    let begin = template.find(&opening(section))?;
    let figures = begin + template[begin..].find("{{figures}}")?;
    let at = template[..figures].rfind("\n#")? + 1;
    Some((at, template[at..].lines().next()?.trim_start_matches('#').trim()))
}

/// Anchor of a heading in links.
fn anchor(title: &str) -> String {
    let kept = title.to_lowercase();
    kept.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c)).map(|c| if c == ' ' { '-' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_stand_in_the_order_of_the_page_with_what_they_have_met() {
        let template = "# Page\n{{#b}}\n## The leader's end, twice\n{{figures}}\n{{/b}}\n{{#b-more}}\n{{figures}}\n{{/b-more}}\n{{#a}}\n### Small\n{{figures}}\n{{/a}}\n";
        let goals = |limits: &[f64]| -> Vec<Goal> {
            limits.iter().map(|limit| Goal::at_most("p50", "us", 5.0, *limit)).collect()
        };
        let (mut a, b, more) = (goals(&[1.0, 4.0, 6.0]), goals(&[6.0, 1.0]), goals(&[7.0]));
        // Whether its limit was met or missed, it lies in the interval.
        a[1..].iter_mut().for_each(|goal| _ = goal.within(3.0, 7.0));
        let entries = [("a", &a[..], false), ("b", &b[..], true), ("b-more", &more[..], false), ("none", &[], true)];
        let entries = entries.map(|(section, goals, is_disturbed)| Entry { section, goals, is_disturbed });
        let shown = overview(template, entries).unwrap();
        let rows: Vec<Vec<&str>> = shown.lines().skip(2).map(|line| line.split('|').map(str::trim).collect()).collect();
        assert_eq!(rows[0][1..5], ["[The leader's end, twice](#the-leaders-end-twice) (disturbed)", "2", "1", "0"]);
        assert_eq!(rows[1][1..5], ["[Small](#small)", "0", "1", "2"]);
        assert_eq!(rows.len(), 2);
        assert_eq!(overview(template, []), None);
    }

    #[test]
    fn all_figures_of_the_page_have_a_heading() {
        let template = crate::page::TEMPLATE;
        let mut names = template.split("{{#").skip(1).filter_map(|rest| rest.split_once("}}\n"));
        let missing = names.find(|(name, body)| {
            let body = body.split("{{/").next().unwrap_or_default();
            body.contains("{{figures}}") && heading(template, name).is_none_or(|(_, title)| title == "Performance")
        });
        assert_eq!(missing.map(|(name, _)| name), None);
    }
}
