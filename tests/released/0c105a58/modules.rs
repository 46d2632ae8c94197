//! The modules in which `0c105a58` groups the names of the crate's root.

use exosphere::{
    diagnostic_types::{
        Accounting, Browser, Connections, Cut, DropCause, Dropped, Ending, Evidence, Explanation,
        Fate, FilterInfo, InvalidSessionFilter, InvalidTraceContext, MessageReport, Outcome,
        Pending, Recovered, Statistics, Step, StoreState, Tally, Times, TraceContext, What,
    },
    license_types::{
        Grant, InstallError, InvalidKey, InvalidLicense, License, LicenseChanges, NotInForce,
        PublicKey, RemoveError, SigningKey, Validity,
    },
    node_types::{
        AskError, Backplane, Body, Bridge, Carrier, ControlError, ControlService, Datagram,
        DatagramSocket, Datagrams, Discover, Discovery, Durability, IntoAddress, IntoListener,
        InvalidAnnouncement, InvalidLimit, InvalidPattern, Member, MemberEvent, MemberEvents,
        MemberState, Members, NodeEvent, NodeEvents, NodeServer, NodeService, Rate, Rates,
        RequestBody, Role, Roster, Security, ServeError, StartError, TlsError, TlsFiles,
    },
    raw_routes::{
        BoxHandler, Fallible, Handler, InvalidRoute, Json, Reply, Rest, Rooms, RouteInfo,
        SendError, SwapError, WebSocket, WebSocketEnd, WebSocketHandler, WithState, fallible, json,
        rest, with_state,
    },
    session_types::{
        Access, AnswerError, AttributeError, ClientRequest, Close, CloseCode, CloseReason,
        ClusterHandle, Connection, Detachment, DismissError, HandlerError, InvalidClaims, Retry,
        Session, Transport,
    },
    topic_types::{
        ClosureError, Filter, FilterError, Gap, History, HistoryPage, InvalidToken, JoinError,
        JsonError, Level, NoDisk, Older, OnlineChange, OnlineChanges, Pace, Person, Position,
        PresenceChange, PresenceChanges, PublishError, PublishedMessage, Receipt, ResumeError,
        Rows, SlowConsumers, StartAt, Stored, StreamBody, StreamEnd, StreamError, StreamEvent,
        StreamReader, StreamWriter, Subscription, SubscriptionEvent, TextStream, Topics, Versioned,
        WithdrawError,
    },
};
