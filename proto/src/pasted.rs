//! The form that invitations, addresses, tokens and transfer codes share: `SECRET@RELAY,…`.

use zeroize::Zeroizing;

/// The most relays in a pasted string.
pub(crate) const RELAYS_MAX: usize = 4;
/// The longest pasted string, after [`clean`].
pub(crate) const LEN_MAX: usize = 2048;

/// Removes what shells, mail and chat programs add: quotes, line breaks and invisible characters. `None`: the text is too long.
pub(crate) fn clean(text: &str) -> Option<Zeroizing<String>> {
    let is_noise = |c: char| c.is_whitespace() || "\u{feff}\u{200b}\u{ad}'\"`‘’“”<>".contains(c);
    Some(Zeroizing::new(text.replace(is_noise, ""))).filter(|text| text.len() <= LEN_MAX)
}

/// Returns the encoded secret and the relays of a cleaned text.
pub(crate) fn split<R>(text: &str, parse_relay: impl Fn(&str) -> Option<R>) -> Option<(&str, Vec<R>)> {
    let (secret, relays) = text.split_once('@')?;
    let relays: Vec<R> = relays.split(',').map(parse_relay).collect::<Option<_>>()?;
    (relays.len() <= RELAYS_MAX).then_some((secret, relays))
}
