//! Obtains certificates from an ACME server (RFC 8555): manages the account, runs an order, and caches both results on disk.
//!
//! ```text
//! CACHE_DIR/DIRECTORY/account.json      the account's key and address; mode 0600
//! CACHE_DIR/DIRECTORY/certificate.pem   key and chain in use; mode 0600
//! ```

pub(crate) mod config;
mod error;
mod https;
mod nonce;
mod polling;
pub(super) mod records;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use causeway_client::Trust;
use causeway_secret_file::input;
use instant_acme::{
    Account, AccountBuilder, AuthorizationHandle, AuthorizationStatus, ChallengeType, ExternalAccountKey, Identifier, NewAccount,
    NewOrder, Order, OrderStatus,
};
use rustls::ClientConfig;
use serde::{Deserialize, Serialize};

use super::challenges::Challenges;
use super::files::{Files, parse_chain, write_private};
use super::{CertificateError, Pair, certified, certified_challenge, generate};
use crate::base::lifecycle::tasks::Tasks;
use config::{Acme, AcmeChallenge};
pub(super) use error::AcmeError;
use https::{Https, RetryAfter};
use nonce::with_fresh_nonce;
use polling::poll_until_done;

/// The configuration field that is named in errors about the cached account and certificate.
const CACHE_FIELD: &str = "tls.acme.cache_dir";

/// The account as stored on disk.
#[derive(Serialize, Deserialize)]
struct StoredAccount {
    contact: String,
    external_account: String,
    /// The credentials in the format of `instant_acme`. They include the account's private key.
    credentials: serde_json::Value,
}

/// Obtains certificates from one ACME server.
pub(super) struct AcmeClient {
    settings: Acme,
    tls: Arc<ClientConfig>,
    account_file: PathBuf,
    certificate: Files,
    retry_pause: RetryAfter,
}

impl std::fmt::Debug for AcmeClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AcmeClient").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl AcmeClient {
    pub(super) fn new(settings: &Acme) -> Result<Self, CertificateError> {
        let trust = settings.ca_file.as_ref().map_or_else(Trust::system, Trust::ca_file)?;
        let place = settings.directory.trim_start_matches("https://");
        let place = place.replace(|c: char| !c.is_ascii_alphanumeric() && c != '.' && c != '-', "-");
        let dir = settings.cache_dir.join(place.trim_matches(['-', '.']));
        Ok(Self {
            settings: settings.clone(),
            tls: trust.client_config(),
            account_file: dir.join("account.json"),
            certificate: Files::of_ours(CACHE_FIELD, dir.join("certificate.pem")),
            retry_pause: RetryAfter::default(),
        })
    }

    pub(super) fn certificate_file(&self) -> &std::path::Path {
        &self.certificate.cert
    }

    pub(super) fn directory(&self) -> &str {
        &self.settings.directory
    }

    pub(super) fn domains(&self) -> &[String] {
        &self.settings.domains
    }

    /// Takes the `Retry-After` of the server's last response. Zero if there was none.
    pub(super) fn take_retry_after(&self) -> Duration {
        self.retry_pause.lock().take().unwrap_or_default()
    }

    /// The certificate that an earlier run cached, if it is usable.
    pub(super) fn cached(&self) -> Option<Pair> {
        if !self.certificate.cert.exists() {
            return None;
        }
        let loaded = self.certificate.load().and_then(|pair| certified(&pair).map(|_| pair));
        loaded.inspect_err(|error| tracing::warn!(%error, "the cached certificate is unusable; ordering a new one")).ok()
    }

    /// Orders a certificate and caches it. Connections run as `tasks`. The listeners answer from `challenges` meanwhile, and the
    /// caller must clear it afterwards, even on failure.
    pub(super) async fn obtain(&self, tasks: &Tasks, challenges: &Challenges, now: SystemTime) -> Result<Pair, AcmeError> {
        let https = Https::new(Arc::clone(&self.tls), tasks, Arc::clone(&self.retry_pause));
        let identifiers: Vec<Identifier> = self.settings.domains.iter().map(|domain| identifier(domain)).collect();
        let mut order = self.order(&https, &identifiers).await?;
        self.prove(&mut order, challenges, now).await?;
        let (key, request) = generate::request(&self.settings.domains).map_err(CertificateError::from)?;
        with_fresh_nonce!(order.finalize_csr(&request)).map_err(|error| self.refused(error))?;
        let chain = poll_until_done!(order.poll_certificate);
        let chain = chain.map_err(|error| self.refused(error))?;
        let pair = Pair {
            chain: parse_chain(chain.as_bytes()).map_err(|wanted| AcmeError::Chain { wanted })?,
            key: rustls_pki_types::PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
        };
        // Validate the certificate before it replaces a good one on disk.
        certified(&pair)?;
        write_private(CACHE_FIELD, &self.certificate.cert, &(key.serialize_pem() + &chain))?;
        Ok(pair)
    }

    /// Places an order. Registers a new account first if none is stored, or if the server no longer accepts the stored one.
    async fn order(&self, https: &Https, identifiers: &[Identifier]) -> Result<Order, AcmeError> {
        let mut wanted = NewOrder::new(identifiers);
        if let Some(profile) = &self.settings.profile {
            wanted = wanted.profile(profile);
        }
        if let Some((account, kept)) = self.known_account(https).await? {
            let ordered = with_fresh_nonce!(account.new_order(&wanted));
            let lost = match &ordered {
                Err(error) if error::is_of_type(error, "accountDoesNotExist") => true,
                // The error may concern the account or only this order. An update tells them apart, because a deactivated account
                // rejects that too.
                Err(error) if error::is_of_type(error, "unauthorized") => {
                    let still = self.send_contact(&account, &kept.contact).await;
                    still.is_err_and(|error| error::is_of_type(&error, "unauthorized"))
                }
                _ => false,
            };
            if !lost {
                self.update_contact(&account, kept).await?;
                return ordered.map_err(|error| self.refused(error));
            }
            tracing::info!("the ACME server no longer recognises the cached account; creating a new one");
        }
        let account = self.create_account(https).await?;
        with_fresh_nonce!(account.new_order(&wanted)).map_err(|error| self.refused(error))
    }

    /// The stored account, if it matches these settings.
    async fn known_account(&self, https: &Https) -> Result<Option<(Account, StoredAccount)>, AcmeError> {
        let Some(kept) = self.stored_account().filter(|kept| kept.external_account == self.external_account_id()) else {
            return Ok(None);
        };
        let Ok(credentials) = serde_json::from_value(kept.credentials.clone()) else { return Ok(None) };
        let account = builder(https).from_credentials(credentials).await.map_err(|error| self.refused(error))?;
        Ok(Some((account, kept)))
    }

    /// Updates the account's contact if it has changed. A refusal does not hold up the order: it is logged, and the update is
    /// retried with the next order.
    async fn update_contact(&self, account: &Account, mut kept: StoredAccount) -> Result<(), AcmeError> {
        if kept.contact == self.settings.contact {
            return Ok(());
        }
        match self.send_contact(account, &self.settings.contact).await {
            Ok(()) => {
                kept.contact.clone_from(&self.settings.contact);
                self.store_account(&kept)
            }
            Err(error) => {
                let error = error::refused(&self.settings, &error, false);
                tracing::warn!(%error, "failed to update the ACME account's contact address");
                Ok(())
            }
        }
    }

    async fn send_contact(&self, account: &Account, contact: &str) -> Result<(), instant_acme::Error> {
        let contacts = contacts(contact);
        let contacts: Vec<&str> = contacts.iter().map(String::as_str).collect();
        with_fresh_nonce!(account.update_contacts(&contacts))
    }

    async fn create_account(&self, https: &Https) -> Result<Account, AcmeError> {
        let contacts = contacts(&self.settings.contact);
        let new = NewAccount {
            contact: &contacts.iter().map(String::as_str).collect::<Vec<_>>(),
            // As the setting's documentation says, configuring ACME implies agreement to the CA's terms.
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let external = self.settings.external_account.as_ref();
        let external = external.map(|account| ExternalAccountKey::new(account.key_id.clone(), &account.key));
        let created = with_fresh_nonce!(builder(https).create(&new, self.settings.directory.clone(), external.as_ref()));
        let (account, credentials) = created.map_err(|error| error::refused(&self.settings, &error, true))?;
        let credentials = serde_json::to_value(&credentials).map_err(|error| self.refused(error.into()))?;
        let (contact, external_account) = (self.settings.contact.clone(), self.external_account_id().to_owned());
        self.store_account(&StoredAccount { contact, external_account, credentials })?;
        Ok(account)
    }

    fn external_account_id(&self) -> &str {
        self.settings.external_account.as_ref().map_or("", |account| &account.key_id)
    }

    fn stored_account(&self) -> Option<StoredAccount> {
        let text = match input::read(&self.account_file, input::SMALL) {
            Ok(text) => text,
            Err(error) => {
                if error.kind() != io::ErrorKind::NotFound {
                    tracing::warn!(file = %self.account_file.display(), %error, "failed to read the cached ACME account");
                }
                return None;
            }
        };
        serde_json::from_slice(&text).ok()
    }

    fn store_account(&self, account: &StoredAccount) -> Result<(), AcmeError> {
        let text = serde_json::to_string(account).map_err(|error| self.refused(error.into()))?;
        Ok(write_private(CACHE_FIELD, &self.account_file, &text)?)
    }

    /// Answers the challenges of an order, and waits until the server has validated them.
    async fn prove(&self, order: &mut Order, challenges: &Challenges, now: SystemTime) -> Result<(), AcmeError> {
        // Fetch all authorizations before answering any. This step is safe to retry: the results are cached, so a retry neither
        // repeats nor skips one.
        with_fresh_nonce!(fetch_authorizations(order)).map_err(|error| self.refused(error))?;
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let authorization = authorization.map_err(|error| self.refused(error))?;
            match authorization.status {
                AuthorizationStatus::Pending => self.answer(authorization, challenges, now).await?,
                // Already validated for an earlier order.
                AuthorizationStatus::Valid => {}
                status => {
                    return Err(self.failed(authorization.identifier().to_string(), format!("the authorization is {status:?}")));
                }
            }
        }
        let proven = poll_until_done!(order.poll_ready);
        challenges.clear();
        match proven {
            Ok(OrderStatus::Ready) => Ok(()),
            Ok(_) | Err(instant_acme::Error::Api(_)) => Err(self.why_not_ready(order).await),
            Err(error) => Err(self.refused(error)),
        }
    }

    async fn answer(
        &self,
        mut authorization: AuthorizationHandle<'_>,
        challenges: &Challenges,
        now: SystemTime,
    ) -> Result<(), AcmeError> {
        let domain = authorization.identifier().to_string();
        let kind = match self.settings.challenge {
            AcmeChallenge::Http01 => ChallengeType::Http01,
            AcmeChallenge::TlsAlpn01 => ChallengeType::TlsAlpn01,
        };
        let Some(mut challenge) = authorization.challenge(kind) else {
            return Err(self.failed(domain, "the ACME server does not offer this challenge type".to_owned()));
        };
        let proof = challenge.key_authorization();
        match self.settings.challenge {
            AcmeChallenge::Http01 => challenges.expect_token(challenge.token.clone(), proof.as_str().to_owned()),
            AcmeChallenge::TlsAlpn01 => {
                let digest = proof.digest();
                let digest = digest.as_ref().try_into().map_err(|_| AcmeError::Chain { wanted: "a digest of 32 bytes" })?;
                let minted = generate::challenge(&domain, digest, now).map_err(CertificateError::from)?;
                challenges.expect_handshake(&domain, Arc::new(certified_challenge(&minted.into_pair())?));
            }
        }
        challenges.gate().settled().await;
        with_fresh_nonce!(challenge.set_ready()).map_err(|error| match error {
            // A server that validates at once reports a failed challenge in this response.
            instant_acme::Error::Api(problem) => self.failed(domain, error::text_of(&problem)),
            error => self.refused(error),
        })
    }

    /// Finds the failed challenge and the server's explanation.
    async fn why_not_ready(&self, order: &mut Order) -> AcmeError {
        let told = order.state().error.as_ref().map(ToString::to_string);
        let mut authorizations = order.authorizations();
        while let Some(Ok(mut authorization)) = authorizations.next().await {
            let domain = authorization.identifier().to_string();
            if with_fresh_nonce!(authorization.refresh()).is_err() {
                continue;
            }
            if let Some(problem) = authorization.challenges.iter().find_map(|challenge| challenge.error.as_ref()) {
                return self.failed(domain, error::text_of(problem));
            }
        }
        self.failed(self.settings.domains.join(", "), told.unwrap_or_else(|| "the order is invalid".to_owned()))
    }

    fn failed(&self, domain: String, why: String) -> AcmeError {
        AcmeError::Challenge { domain, challenge: self.settings.challenge.label(), why }
    }

    fn refused(&self, error: instant_acme::Error) -> AcmeError {
        error::refused(&self.settings, &error, false)
    }
}

async fn fetch_authorizations(order: &mut Order) -> Result<(), instant_acme::Error> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        authorization?;
    }
    Ok(())
}

fn contacts(contact: &str) -> Vec<String> {
    if contact.is_empty() { Vec::new() } else { vec![format!("mailto:{contact}")] }
}

fn builder(https: &Https) -> AccountBuilder {
    Account::builder_with_http(Box::new(https.clone()))
}

fn identifier(domain: &str) -> Identifier {
    domain.parse().map_or_else(|_| Identifier::Dns(domain.to_owned()), Identifier::Ip)
}
