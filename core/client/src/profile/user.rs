//! User and password of a connection. The password comes from `user`, a file or `ETCDCTL_PASSWORD`.

use std::path::Path;

use super::{ProfileError, SecretText, UserCredentials};
use crate::args::BadArgument;
use crate::error::{Error, Result};
use crate::text_file::read_secret;
use crate::value::{Record, Value};

/// Setting with a JWT, used instead of a user. Like `password` it is not a parameter, so that it never appears on a command line.
pub(super) const TOKEN: &str = "auth_jwt_token";

/// Settings with a password or the path of its file.
const PASSWORDS: [&str; 2] = ["password", "password_file"];

/// Keeps one password in a layer: the one in NAME:PASSWORD, otherwise the one in the file.
pub(super) fn keep_one_password(layer: &mut Record) {
    // If both are set, etcdctl uses the token.
    if layer.get(TOKEN).is_some() {
        for name in ["user"].iter().chain(&PASSWORDS) {
            layer.remove(name);
        }
    }
    let both = layer.get("user").and_then(Value::as_text).and_then(|user| user.split_once(':'));
    if let Some((name, password)) = both.map(|(name, password)| (name.to_owned(), password.to_owned())) {
        layer.remove("password_file");
        layer.insert("user", name);
        layer.insert("password", password);
    } else if layer.get("password_file").is_some() {
        layer.remove("password");
    }
}

/// Removes the password from less local settings if one is set already, or if it belongs to another user.
pub(super) fn without_other_password(settings: &Record, mut more: Record) -> Record {
    let is_other_user = matches!((settings.get("user"), more.get("user")), (Some(user), Some(other)) if user != other);
    if is_other_user || has_password(settings) {
        for name in PASSWORDS {
            more.remove(name);
        }
    }
    if settings.get(TOKEN).is_some() {
        more.remove("user");
    }
    if settings.get("user").is_some() {
        more.remove(TOKEN);
    }
    more
}

fn has_password(settings: &Record) -> bool {
    PASSWORDS.iter().chain([&TOKEN]).any(|name| settings.get(name).is_some())
}

/// Applies `ETCDCTL_PASSWORD` after all layers are merged.
pub(super) fn apply_password_variable(merged: &mut Record, variable: Option<String>) {
    let Some(password) = variable.filter(|password| !password.is_empty()).map(Value::Text) else { return };
    if merged.get("user").is_none() {
        // The variable is exported for all clusters, including those without authentication.
        if merged.get("password") == Some(&password) {
            merged.remove("password");
        }
    } else if !has_password(merged) {
        // A profile may leave the password to the environment.
        merged.insert("password", password);
    }
}

/// Reads a JWT. It is sent in a header, which allows only visible characters.
pub(super) fn read_token(token: Option<Value>) -> Result<Option<SecretText>> {
    let Some(token) = token else { return Ok(None) };
    match token.as_text().map(str::trim) {
        Some(text) if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Ok(Some(SecretText::new(text.to_owned())))
        }
        _ => Err(BadArgument::invalid(TOKEN, "is not a valid token", "pass a JWT that etcd accepts").into()),
    }
}

/// Combines a user name with its password, or with the password in a file.
pub(super) fn read_credentials(
    user: Option<String>,
    password: Option<Value>,
    file: Option<&Path>,
) -> Result<Option<UserCredentials>> {
    let Some(name) = user else {
        return match (password, file) {
            (None, None) => Ok(None),
            _ => Err(BadArgument::invalid("user", "is missing, but a password is given", "pass `--user` too").into()),
        };
    };
    if name.is_empty() {
        return Err(BadArgument::invalid("user", "has no name", "pass `--user` as NAME or NAME:PASSWORD").into());
    }
    let password = match (file, password) {
        (Some(file), _) => {
            let unreadable = |source| ProfileError::Unreadable { path: file.to_owned(), source };
            read_secret(file).map_err(|source| Error::from(unreadable(source)).for_argument("password_file"))?
        }
        (None, Some(Value::Text(password))) => password,
        (None, _) => return Ok(None),
    };
    Ok(Some(UserCredentials { name, password: SecretText::new(password) }))
}

#[cfg(test)]
mod tests {
    use crate::caller_dirs::CallerDirs;
    use crate::error::Result;
    use crate::profile::{Profile, SettingLayers, resolve_profile};
    use crate::value::{Record, Value};

    type Texts<'a> = &'a [(&'static str, &'a str)];

    /// Resolves user settings from flags, variables and the default profile.
    fn resolved(flags: Texts<'_>, env: Texts<'_>, profile: Texts<'_>) -> Result<Profile> {
        let record =
            |texts: Texts<'_>| texts.iter().map(|(name, text)| (*name, Value::from(*text))).collect::<Record>();
        let profiles: Record = [("prod", Value::Record(record(profile)))].into_iter().collect();
        let shell = [("profile", Value::from("prod")), ("profiles", Value::Record(profiles))].into_iter().collect();
        let env = |name: &str| env.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
        let layers = SettingLayers { flags: record(flags), env: &env, shell: Some(shell) };
        resolve_profile(layers, &CallerDirs::from_env("/none".into(), |_| None))
    }

    fn user(flags: Texts<'_>, env: Texts<'_>, profile: Texts<'_>) -> Option<(String, String)> {
        resolved(flags, env, profile).unwrap().user.map(|user| (user.name, user.password.expose_secret().to_owned()))
    }

    fn is(name: &str, password: &str) -> Option<(String, String)> {
        Some((name.to_owned(), password.to_owned()))
    }

    #[test]
    fn password_comes_from_user_file_or_environment_and_is_masked() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("password");
        std::fs::write(&file, "s3cret:with:colons\n").unwrap();
        let path = file.to_str().unwrap();
        assert_eq!(user(&[("user", "root"), ("password_file", path)], &[], &[]), is("root", "s3cret:with:colons"));
        assert_eq!(user(&[("user", "root:with:colons")], &[], &[]), is("root", "with:colons"));
        let env = [("ETCDCTL_USER", "root"), ("ETCDCTL_PASSWORD", "hunter2")];
        assert_eq!(user(&[], &env, &[]), is("root", "hunter2"));
        assert!(!format!("{:?}", resolved(&[], &env, &[]).unwrap()).contains("hunter2"));
        // If a profile lacks a password, only the password comes from the environment.
        assert_eq!(user(&[("profile", "prod")], &env, &[("user", "ops")]), is("ops", "hunter2"));
        assert_eq!(user(&[("profile", "prod")], &env, &[("user", "ops:own")]), is("ops", "own"));
    }

    #[test]
    fn password_of_another_user_is_ignored() {
        let of_root = [("user", "root"), ("password_file", "/none/such")];
        let ann = [("ETCDCTL_USER", "ann"), ("ETCDCTL_PASSWORD", "hers")];
        assert_eq!(user(&[], &ann, &of_root), is("ann", "hers"));
        assert_eq!(user(&[("user", "ann")], &ann[1..], &of_root), is("ann", "hers"));
        assert_eq!(user(&[("profile", "prod"), ("user", "ann")], &ann[1..], &of_root), is("ann", "hers"));
        for flags in [&[("user", "ann")][..], &[("profile", "prod"), ("user", "ann")]] {
            let lacking = crate::Error::from(resolved(flags, &[], &of_root).unwrap().check_password().unwrap_err());
            assert_eq!(lacking.argument_name(), Some("user"));
        }
        // The password of the same user applies; a more local one wins.
        assert_eq!(user(&[("user", "root")], &[], &[("user", "root:own")]), is("root", "own"));
        assert_eq!(user(&[], &ann[1..], &of_root), is("root", "hers"));
    }

    #[test]
    fn exported_password_needs_no_user() {
        let exported = [("ETCDCTL_PASSWORD", "hunter2")];
        assert_eq!(user(&[], &exported, &[("endpoints", "a:1")]), None);
        let of_prod = [("cacert", "/ca.pem"), ("user", "root")];
        assert_eq!(user(&[("endpoints", "http://dev:1")], &exported, &of_prod), None);
        assert!(resolved(&[], &[], &[("password", "hunter2")]).is_err());
    }
}
