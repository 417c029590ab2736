//! Enums of some declared codes, for the parameters and columns that take only those.

/// Like [`choice!`](crate::choice), but each variant names a declared code.
#[macro_export]
macro_rules! code_subset {
    ($(#[$meta:meta])* pub enum $name:ident { $($variant:ident = $code:ident,)* }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name { $($variant),* }

        impl $name {
            pub const ALL: &'static [$name] = &[$($name::$variant),*];
            const WORDS: &'static [&'static str] = &[$($crate::codes::$code),*];

            pub const fn declaration(self) -> &'static $crate::codes::ErrorCode {
                match self { $($name::$variant => &$crate::codes::ErrorCode::$code),* }
            }

            pub const fn word(self) -> &'static str {
                self.declaration().word
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.word())
            }
        }

        impl $crate::args::Typed for $name {
            const KIND: $crate::args::Kind = $crate::args::Kind::Choice(Self::WORDS);
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
                serializer.serialize_str(self.word())
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
                let word = <String as serde::Deserialize>::deserialize(deserializer)?;
                let found = Self::ALL.iter().copied().find(|code| code.word() == word);
                found.ok_or_else(|| serde::de::Error::unknown_variant(&word, Self::WORDS))
            }
        }
    };
}
