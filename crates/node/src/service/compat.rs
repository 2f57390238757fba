//! Converts the messages that this node exchanges with nodes of version 0.2.0.

use crate::cluster::wire::NodeSettings;

/// Returns `settings` as they are sent to a peer. Version 0.2.0 calls background read repair `on`, and would warn
/// that the settings differ if it received another word.
pub(super) fn settings_to_wire(settings: NodeSettings) -> NodeSettings {
    rename_read_repair(settings, "background", "on")
}

/// Reverses [`settings_to_wire`].
pub(super) fn settings_from_wire(settings: NodeSettings) -> NodeSettings {
    rename_read_repair(settings, "on", "background")
}

fn rename_read_repair(mut settings: NodeSettings, from: &str, to: &str) -> NodeSettings {
    if let Some(value) = settings.flags.get_mut("read-repair")
        && value == from
    {
        to.clone_into(value);
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn background_read_repair_is_sent_as_on() {
        for (value, sent) in [("background", "on"), ("off", "off"), ("blocking", "blocking")] {
            let flags = [("read-repair", value), ("hinted-handoff", "on")];
            let flags = flags.map(|(flag, value)| (flag.to_owned(), value.to_owned())).into();
            let settings = NodeSettings { flags, secrets: Vec::new() };
            let on_wire = settings_to_wire(settings.clone());
            assert_eq!(on_wire.flags["read-repair"], sent);
            assert_eq!(settings_from_wire(on_wire).flags, settings.flags);
        }
    }
}
