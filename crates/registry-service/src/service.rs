//! Starts the registry when it is first needed, and stops it.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use ottla_config::{RegistryConfig, SchemaValidationConfig};
use ottla_metadata::{ClusterImage, ConfigKind, ImageDelta};
use ottla_node_context::{Forwarder, NodeContext};
use ottla_serdes::limits::STACK_BYTES_MIN;
use ottla_sys::essential;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::OwnedSemaphorePermit;

use crate::context::Context;
use crate::http::RegistryListener;
use crate::topic::{self, SchemasTopic};
use crate::{Security, TopicValidator, http, metrics};

/// A broker's schema registry. Until it serves a listener or a topic needs validation, it has no thread or state.
pub struct SchemaRegistry {
    node: Arc<NodeContext>,
    forwarder: Forwarder,
    running: Mutex<Option<Running>>,
    validators: ArcSwap<imbl::HashMap<String, Arc<TopicValidator>>>,
    /// Whether `validators` has an entry. Produce requests read only this.
    is_validating: AtomicBool,
    url: OnceLock<String>,
}

struct Running {
    context: Arc<Context>,
    /// `None` once the registry has stopped.
    runtime: Option<Runtime>,
}

impl std::fmt::Debug for SchemaRegistry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SchemaRegistry").field("url", &self.url).finish_non_exhaustive()
    }
}

impl SchemaRegistry {
    /// Creates a registry that is not running yet.
    pub fn new(node: Arc<NodeContext>, forwarder: Forwarder) -> Self {
        Self {
            node,
            forwarder,
            running: Mutex::default(),
            validators: ArcSwap::default(),
            is_validating: AtomicBool::new(false),
            url: OnceLock::new(),
        }
    }

    /// Serves the API on `listener`, once `security` is ready.
    ///
    /// # Errors
    /// A thread cannot be spawned, or the socket cannot be registered.
    pub fn serve(&self, listener: RegistryListener, security: Arc<dyn Security>) -> io::Result<()> {
        let context = self.start()?;
        let listener = listener.move_to(&context.runtime)?;
        self.url.get_or_init(|| listener.url(&self.node.config.load()));

        let serving = http::serve(context.clone(), listener, security);
        context.runtime.spawn(essential::task("schema registry listener", serving));
        context.runtime.spawn(essential::task("schema takeover", topic::repair(context.clone())));
        Ok(())
    }

    /// The URL at which this broker serves the API, if it does.
    pub fn url(&self) -> Option<&str> {
        self.url.get().map(String::as_str)
    }

    /// Applies changed topic configs. Call it before the topics' partitions accept records under these configs.
    pub fn apply(&self, delta: &ImageDelta, image: &ClusterImage) {
        let mut validators = imbl::HashMap::clone(&self.validators.load());

        for resource in delta.configs.iter().filter(|it| it.kind == ConfigKind::Topic) {
            let name = &resource.name;
            let Some(config) =
                image.config(resource).and_then(|it| SchemaValidationConfig::read(it))
            else {
                validators.remove(name);
                continue;
            };

            match self.start() {
                Ok(context) => {
                    let validator = TopicValidator::new(context, name, config);
                    validators.insert(name.clone(), Arc::new(validator));
                }
                // Continuing would accept records that the topic must reject.
                Err(error) => self.node.report_fatal(format!(
                    "failed to spawn a thread for the schema validation of topic {name}: {error}"
                )),
            }
        }

        let is_validating = !validators.is_empty();
        self.validators.store(Arc::new(validators));
        self.is_validating.store(is_validating, Ordering::Release);
    }

    /// Whether any topic validates its records.
    pub fn is_validating(&self) -> bool {
        self.is_validating.load(Ordering::Acquire)
    }

    /// The validator of a topic, if it has one.
    pub fn validator(&self, topic: &str) -> Option<Arc<TopicValidator>> {
        self.validators.load().get(topic).cloned()
    }

    /// Accounts for a request that keeps waiting for validation if its connection closes. Returns `None` if there are
    /// too many.
    pub fn reserve_detached(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.running.lock().as_ref()?.context.reserve_detached(bytes)
    }

    /// Closes the listener and its connections. A write in progress may or may not take effect.
    pub fn stop(&self) {
        let runtime = self.running.lock().as_mut().and_then(|it| it.runtime.take());
        if let Some(runtime) = runtime {
            runtime.shutdown_background();
        }
    }

    fn start(&self) -> io::Result<Arc<Context>> {
        let mut running = self.running.lock();
        if let Some(running) = &*running {
            return Ok(running.context.clone());
        }

        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("schema-registry")
            .thread_stack_size(STACK_BYTES_MIN)
            .enable_all()
            .build()?;
        let controller = self.forwarder.with_own_connection("schema-registry");
        let topic = SchemasTopic::new(self.node.clone(), controller);
        let context = Arc::new(Context::new(self.node.clone(), topic, runtime.handle().clone()));

        metrics::register(&context);
        runtime.spawn(essential::task("schema replay", topic::replay(context.clone())));
        runtime.spawn(essential::task("schema log end", topic::look_up_ends(context.clone())));

        *running = Some(Running { context: context.clone(), runtime: Some(runtime) });
        Ok(context)
    }
}

impl Drop for SchemaRegistry {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Whether this cluster's registry may write `_schemas`.
pub(crate) fn is_managed(image: &ClusterImage) -> bool {
    let overrides = image.config(&ottla_metadata::ConfigResource::topic(crate::TOPIC));
    overrides.is_some_and(|it| RegistryConfig::is_managed(it))
}

/// Whether `ottla tier restore` has yet to write records to `_schemas`.
pub(crate) fn is_restoring(image: &ClusterImage) -> bool {
    let overrides = image.config(&ottla_metadata::ConfigResource::topic(crate::TOPIC));
    overrides.is_some_and(|it| RegistryConfig::is_restoring(it))
}
