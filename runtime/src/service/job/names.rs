//! Describes jobs as methods, so that traces, logs and the search for deadlocks treat both alike.

use std::{cell::RefCell, collections::BTreeMap};

use parking_lot::Mutex;

use crate::call::Method;

/// One entry for each job in the program's code, by the name of its type and whether it is exclusive.
static METHODS: Mutex<BTreeMap<(&'static str, bool), &'static Method>> = Mutex::new(BTreeMap::new());

thread_local! {
    /// The entries that this thread has used, by the address and length of the name.
    static USED: RefCell<Vec<(&'static str, &'static Method)>> = const { RefCell::new(Vec::new()) };
}

/// Returns the description of the job whose type has this name.
pub(crate) fn method_of(type_name: &'static str, is_exclusive: bool) -> &'static Method {
    let find_or_add = |used: &RefCell<Vec<(&'static str, &'static Method)>>| {
        let mut used = used.borrow_mut();
        for (name, method) in used.iter() {
            if std::ptr::eq(*name, type_name) && method.exclusive == is_exclusive {
                return *method;
            }
        }
        let method = shared_method(type_name, is_exclusive);
        used.push((type_name, method));
        method
    };
    USED.try_with(find_or_add).unwrap_or_else(|_thread_exits| shared_method(type_name, is_exclusive))
}

#[cold]
fn shared_method(type_name: &'static str, is_exclusive: bool) -> &'static Method {
    let describe = || &*Box::leak(Box::new(Method::of_job(function_name(type_name), is_exclusive)));
    METHODS.lock().entry((type_name, is_exclusive)).or_insert_with(describe)
}

/// The last segment of a path such as `shop::Shop::prune`. A closure is named after the function that contains it.
fn function_name(type_name: &str) -> &str {
    let mut path = type_name.trim_end_matches("::{{closure}}");
    let mut depth = 0_usize;
    // Drop the function's own type arguments, which are paths too.
    while path.ends_with('>') || (depth > 0 && !path.is_empty()) {
        let is_arrow = path.ends_with("->");
        let mut characters = path.chars();
        match characters.next_back() {
            Some('>') if !is_arrow => depth += 1,
            Some('<') => depth -= 1,
            _ => {}
        }
        path = characters.as_str();
    }
    path.rsplit("::").next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::function_name;

    #[test]
    fn a_job_is_named_after_its_function() {
        for type_name in [
            "prune",
            "shop::Shop::prune",
            "shop::Shop<shop::Item>::prune",
            "shop::prune<shop::Shop<fn() -> a::B>>",
            "shop::prune<shop::Shop>::{{closure}}::{{closure}}",
        ] {
            assert_eq!(function_name(type_name), "prune", "{type_name}");
        }
    }
}
