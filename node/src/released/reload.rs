//! [`ConfigurationService`] as a service of `causeway_rpc::v1`.

use causeway_rpc::v1::configuration_server::{Configuration, ConfigurationServer};
use causeway_rpc::{v1, wire};
use tonic::{Request, Response, Status};

use crate::admin::operator::ConfigurationService;

impl ConfigurationService {
    /// The service, to be added to the routes of the mesh port.
    #[must_use]
    pub fn server(self) -> ConfigurationServer<Self> {
        ConfigurationServer::new(self)
    }
}

#[tonic::async_trait]
impl Configuration for ConfigurationService {
    async fn reload(&self, request: Request<v1::ReloadRequest>) -> Result<Response<v1::ReloadOutcome>, Status> {
        let response = wire::v1::configuration_server::Configuration::reload(self, request.map(Into::into)).await?;
        Ok(response.map(Into::into))
    }
}
