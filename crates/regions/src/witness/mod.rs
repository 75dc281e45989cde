//! This cluster as the witness of others. Its leader decides which of them may act, and keeps what the regions of a
//! world share. Any other node passes questions on, so that one broken link keeps nobody from a majority.

mod consent;
mod leader;
mod shares;
mod state;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use consensus::{Leadership, Node};
use ids::NodeId;
use prost::Message as _;
use proto::peer::{
    Answer, ConsentRequest, ConsentResponse, Question, RelayedAnswer, WitnessAnswer, WitnessQuestion, answer,
    question, witness_answer, witness_question,
    witness_service_server::{WitnessService, WitnessServiceServer},
    world_service_server::{WorldService, WorldServiceServer},
};
use tokio::sync::watch;
use tonic::{
    Code, Request, Response, Status,
    service::{Routes, interceptor::InterceptedService},
};

use self::leader::Leader;
use crate::link::{MESSAGE_BYTES_MAX, admit};

/// How long a node waits for its leader. Some questions wait there for news.
const RELAY_TIMEOUT: Duration = Duration::from_secs(30);

/// What a node remembers while it leads the witness.
#[derive(Default)]
struct Witness {
    consents: consent::Consents,
    state: state::State,
    shares: shares::Shares,
}

/// The side of the witness that answers. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Service {
    node: Arc<Node>,
    witness: Arc<Witness>,
    stopping: watch::Receiver<bool>,
}

impl Service {
    pub(crate) fn new(node: Arc<Node>, stopping: watch::Receiver<bool>) -> Self {
        Self { node, witness: Arc::default(), stopping }
    }

    /// Adds the services of a witness, for the admins among `tokens`.
    pub(crate) fn add_to(self, routes: Routes, tokens: &auth::Tokens) -> Routes {
        let world = WorldServiceServer::new(self.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        routes
            .add_service(WitnessServiceServer::with_interceptor(self, admit(tokens.clone())))
            .add_service(InterceptedService::new(world, admit(tokens.clone())))
    }

    /// Answers a question that another node of the witness has passed on.
    pub(crate) async fn answer_relayed(&self, question: Bytes) -> Bytes {
        let question = WitnessQuestion::decode(question).unwrap_or_default();
        let relayed = match self.unless_stopping(self.answer_here(question)).await {
            Ok(answer) => RelayedAnswer { answer: Some(answer), ..RelayedAnswer::default() },
            Err(status) => RelayedAnswer {
                answer: None,
                code: status.code().into(),
                message: status.message().to_owned(),
            },
        };
        relayed.encode_to_vec().into()
    }

    async fn answer(&self, question: WitnessQuestion) -> Result<WitnessAnswer, Status> {
        let answer = async {
            match leader::first_group(&self.node)?.current_leadership() {
                Leadership::Elsewhere { leader: Some(leader) } => self.relay(leader, &question).await,
                _ => self.answer_here(question).await,
            }
        };
        Box::pin(self.unless_stopping(answer)).await
    }

    /// A question that waits must not keep the node from stopping.
    async fn unless_stopping<T>(&self, answer: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let mut stopping = self.stopping.clone();
        tokio::select! {
            answer = answer => answer,
            _ = stopping.wait_for(|stopping| *stopping) => Err(Status::unavailable("the node is stopping")),
        }
    }

    async fn relay(&self, leader: NodeId, question: &WitnessQuestion) -> Result<WitnessAnswer, Status> {
        let body = question::Body::Witness(question.encode_to_vec().into());
        let (peers, payload) = (self.node.peers(), Question { body: Some(body) }.encode_to_vec().into());
        let silent = || Status::unavailable("the leader of the witness does not answer");
        let mut leadership = leader::first_group(&self.node)?.leadership();
        let answer = tokio::select! {
            answer = peers.ask(leader, payload, RELAY_TIMEOUT) => answer.map_err(|_| silent())?,
            _ = leadership.wait_for(|now| *now != Leadership::Elsewhere { leader: Some(leader) }) => {
                return Err(silent());
            }
        };
        // A leader of release 0.4 answers only when it is asked directly.
        let Ok(Answer { body: Some(answer::Body::Witness(relayed)) }) = Answer::decode(answer) else {
            return Err(Status::unavailable("another node of the witness leads"));
        };
        let RelayedAnswer { answer, code, message } = RelayedAnswer::decode(relayed).map_err(|_| silent())?;
        answer.ok_or_else(|| Status::new(Code::from(code), message))
    }

    async fn answer_here(&self, question: WitnessQuestion) -> Result<WitnessAnswer, Status> {
        use witness_answer::Body as Answer;
        use witness_question::Body as Question;
        let Witness { consents, state, shares } = &*self.witness;
        let leader = Leader::new(&self.node, consents.leases())?;
        let body = match question.body {
            Some(Question::Consent(request)) => Answer::Consent(consents.answer(&leader, request).await?),
            Some(Question::State(question)) => {
                Answer::State(Box::pin(state.answer(&leader, question)).await?)
            }
            Some(Question::Shares(question)) => {
                Answer::Shares(Box::pin(shares.answer(&leader, question)).await?)
            }
            None => return Err(Status::unimplemented("the question is of a later release")),
        };
        Ok(WitnessAnswer { body: Some(body) })
    }
}

#[tonic::async_trait]
impl WitnessService for Service {
    async fn consent(&self, request: Request<ConsentRequest>) -> Result<Response<ConsentResponse>, Status> {
        let body = Some(witness_question::Body::Consent(request.into_inner()));
        match self.answer(WitnessQuestion { body }).await?.body {
            Some(witness_answer::Body::Consent(response)) => Ok(Response::new(response)),
            _ => Err(Status::internal("the leader of the witness has answered another question")),
        }
    }
}

#[tonic::async_trait]
impl WorldService for Service {
    async fn ask(&self, request: Request<WitnessQuestion>) -> Result<Response<WitnessAnswer>, Status> {
        self.answer(request.into_inner()).await.map(Response::new)
    }
}
