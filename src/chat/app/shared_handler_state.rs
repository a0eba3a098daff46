//! Values that all handlers of an application share.

use std::{
    any::{Any, TypeId, type_name},
    collections::HashMap,
    sync::Arc,
};

#[derive(Clone, Default)]
pub struct AppStateMap(HashMap<TypeId, SharedValue>);

#[derive(Clone)]
struct SharedValue {
    /// The type name of the handler argument that extracts the value.
    argument: &'static str,
    value: Arc<dyn Any + Send + Sync>,
}

impl AppStateMap {
    /// Merges `others` into this map. If that replaces a value, returns the name of its argument.
    pub fn append(&mut self, others: Self) -> Option<&'static str> {
        let mut replaced = None;
        for (id, entry) in others.0 {
            if let Some(previous) = self.0.insert(id, entry) {
                replaced = Some(previous.argument);
            }
        }
        replaced
    }

    /// Stores the value of type `T`, which handlers extract with an argument of type `A`.
    pub fn set<A, T: Clone + Send + Sync + 'static>(&mut self, value: T) {
        self.0.insert(TypeId::of::<T>(), SharedValue { argument: type_name::<A>(), value: Arc::new(value) });
    }

    pub fn get<T: Clone + 'static>(&self) -> Option<T> {
        let SharedValue { value, .. } = self.0.get(&TypeId::of::<T>())?;
        value.downcast_ref().cloned()
    }

    /// True if there is a value for an argument of this type.
    pub fn has(&self, argument: &str) -> bool {
        self.0.values().any(|shared| shared.argument == argument)
    }
}
