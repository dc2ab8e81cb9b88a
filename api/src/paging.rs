//! Lists in pages. A page begins after the key of an item, so no item is skipped or repeated while others come and go.

use std::fmt::Display;
use std::num::NonZero;
use std::str::FromStr;

use torus_client::Failure;

/// Declares the parameters of lists: their filters, and those of a page.
macro_rules! filters {
    ($(struct $name:ident { $($fields:tt)* })*) => {$(
        crate::input::inputs! {
            struct $name {
                $($fields)*
                /// The most items in the response; by default, all.
                limit: Option<std::num::NonZero<u16>>,
                /// The `next` of the page before.
                after: Option<String>,
            }
        }

        impl $name {
            fn paging(&self) -> crate::paging::Paging<'_> {
                crate::paging::Paging { limit: self.limit, after: self.after.as_deref() }
            }
        }
    )*};
}
pub(crate) use filters;

/// Declares the results that are a list and nothing else.
macro_rules! lists {
    ($($name:ident { $field:ident: $item:ty })*) => {$(
        #[derive(serde::Serialize, schemars::JsonSchema)]
        struct $name {
            $field: Vec<$item>,
            /// The value of `after` for the next page. The last page lacks it.
            #[serde(skip_serializing_if = "Option::is_none")]
            next: Option<String>,
        }

        impl From<crate::paging::Page<$item>> for $name {
            fn from(page: crate::paging::Page<$item>) -> Self {
                Self { $field: page.items, next: page.next }
            }
        }
    )*};
}
pub(crate) use lists;

#[derive(Clone, Copy)]
pub(crate) struct Paging<'a> {
    pub(crate) limit: Option<NonZero<u16>>,
    pub(crate) after: Option<&'a str>,
}

pub(crate) struct Page<T> {
    pub(crate) items: Vec<T>,
    pub(crate) next: Option<String>,
}

impl Paging<'_> {
    pub(crate) fn after<K: FromStr>(self) -> Result<Option<K>, Failure> {
        let after = self.after.map(str::parse).transpose();
        after.map_err(|_| Failure::usage("`after` must be the `next` of an earlier page"))
    }

    /// Pages are in the order of the keys. A whole list keeps its order.
    pub(crate) fn cut<T, K: Ord + Display + FromStr>(
        self,
        items: impl IntoIterator<Item = T>,
        key: impl Fn(&T) -> K,
    ) -> Result<Page<T>, Failure> {
        let (after, mut items) = (self.after::<K>()?, Vec::from_iter(items));
        if after.is_some() || self.limit.is_some() {
            items.retain(|item| after.as_ref().is_none_or(|after| key(item) > *after));
            items.sort_by_cached_key(&key);
        }
        let limit = self.limit.map_or(usize::MAX, |it| it.get().into());
        let next = (items.len() > limit).then(|| key(&items[limit - 1]).to_string());
        items.truncate(limit);
        Ok(Page { items, next })
    }
}

/// A key for items that are in the order of time.
pub(crate) fn timed(ms: u64, identity: impl Display) -> String {
    format!("{ms:020}-{identity}")
}

/// Whether a value passes a filter that may be missing.
pub(crate) fn passes(filter: Option<&String>, value: &str) -> bool {
    filter.is_none_or(|wanted| wanted == value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(items: &[u64], limit: u16, after: Option<&str>) -> (Vec<u64>, Option<String>) {
        let paging = Paging { limit: NonZero::new(limit), after };
        let Page { items, next } = paging.cut(items.iter().copied(), |it| *it).unwrap();
        (items, next)
    }

    #[test]
    fn a_page_follows_the_last_one_even_if_its_last_item_is_gone() {
        assert_eq!(page(&[10, 9, 2, 30], 0, None), (vec![10, 9, 2, 30], None));
        assert_eq!(page(&[10, 9, 2, 30], 2, None), (vec![2, 9], Some("9".to_owned())));
        assert_eq!(page(&[10, 30], 2, Some("9")), (vec![10, 30], None));
        assert!(Paging { limit: None, after: Some("x") }.after::<u64>().is_err());
    }
}
