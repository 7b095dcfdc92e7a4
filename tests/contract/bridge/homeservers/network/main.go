// A chat network for tests, behind the mautrix bridgev2 framework.
//
// POST /chats/{chat} makes the person of that name write the request's body to the bridged account.
// GET /chats/{chat} returns the portal's room id and what that person has received.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"os"
	"sync"
	"time"

	"go.mau.fi/util/configupgrade"
	"go.mau.fi/util/exerrors"
	"go.mau.fi/util/ptr"
	"go.mau.fi/util/random"
	"maunium.net/go/mautrix/bridgev2"
	"maunium.net/go/mautrix/bridgev2/database"
	"maunium.net/go/mautrix/bridgev2/matrix/mxmain"
	"maunium.net/go/mautrix/bridgev2/networkid"
	"maunium.net/go/mautrix/bridgev2/simplevent"
	"maunium.net/go/mautrix/event"
	"maunium.net/go/mautrix/id"
)

const account = "account"

// connector describes the network. It has one account, which needs no login.
type connector struct{ session *session }

func (connector) Init(*bridgev2.Bridge)                                  {}
func (connector) Start(context.Context) error                            { return nil }
func (connector) GetDBMetaTypes() (none database.MetaTypes)              { return }
func (connector) GetConfig() (_ string, _ any, _ configupgrade.Upgrader) { return }
func (connector) GetLoginFlows() []bridgev2.LoginFlow                    { return nil }
func (connector) GetBridgeInfoVersion() (info, capabilities int)         { return 1, 1 }

func (connector) GetName() bridgev2.BridgeName {
	return bridgev2.BridgeName{DisplayName: "Pager", NetworkID: "pager", BeeperBridgeType: "pager"}
}

func (connector) GetCapabilities() *bridgev2.NetworkGeneralCapabilities {
	return new(bridgev2.NetworkGeneralCapabilities)
}

func (connector) CreateLogin(context.Context, *bridgev2.User, string) (bridgev2.LoginProcess, error) {
	return nil, errors.ErrUnsupported
}

func (c connector) LoadUserLogin(_ context.Context, login *bridgev2.UserLogin) error {
	c.session.login, login.Client = login, c.session
	return nil
}

// session is the account's connection. The network has no edits, replies or threads.
type session struct {
	login    *bridgev2.UserLogin
	lock     sync.Mutex
	received map[networkid.PortalID][]string
}

func (*session) Connect(context.Context)      {}
func (*session) Disconnect()                  {}
func (*session) LogoutRemote(context.Context) {}
func (*session) IsLoggedIn() bool             { return true }

func (*session) IsThisUser(_ context.Context, user networkid.UserID) bool { return user == account }

func (*session) GetCapabilities(context.Context, *bridgev2.Portal) *event.RoomFeatures {
	return new(event.RoomFeatures)
}

func (*session) GetUserInfo(context.Context, *bridgev2.Ghost) (*bridgev2.UserInfo, error) {
	return new(bridgev2.UserInfo), nil
}

func (*session) GetChatInfo(_ context.Context, portal *bridgev2.Portal) (*bridgev2.ChatInfo, error) {
	person := networkid.UserID(portal.ID)
	members := bridgev2.ChatMemberMap{}
	for _, user := range []networkid.UserID{account, person} {
		members.Set(bridgev2.ChatMember{EventSender: bridgev2.EventSender{Sender: user, IsFromMe: user == account}})
	}
	list := bridgev2.ChatMemberList{IsFull: true, OtherUserID: person, MemberMap: members}
	return &bridgev2.ChatInfo{Type: ptr.Ptr(database.RoomTypeDM), Members: &list}, nil
}

func (s *session) HandleMatrixMessage(_ context.Context, message *bridgev2.MatrixMessage) (*bridgev2.MatrixMessageResponse, error) {
	s.lock.Lock()
	defer s.lock.Unlock()
	s.received[message.Portal.ID] = append(s.received[message.Portal.ID], message.Content.Body)
	stored := database.Message{ID: networkid.MessageID(random.String(16)), SenderID: account}
	return &bridgev2.MatrixMessageResponse{DB: &stored}, nil
}

func toMatrix(_ context.Context, _ *bridgev2.Portal, _ bridgev2.MatrixAPI, text string) (*bridgev2.ConvertedMessage, error) {
	content := event.MessageEventContent{MsgType: event.MsgText, Body: text, Mentions: &event.Mentions{}}
	part := bridgev2.ConvertedMessagePart{Type: event.EventMessage, Content: &content}
	return &bridgev2.ConvertedMessage{Parts: []*bridgev2.ConvertedMessagePart{&part}}, nil
}

func (s *session) ServeHTTP(response http.ResponseWriter, request *http.Request) {
	chat := request.PathValue("chat")
	key := networkid.PortalKey{ID: networkid.PortalID(chat), Receiver: account}
	if request.Method == http.MethodPost {
		meta := simplevent.EventMeta{Type: bridgev2.RemoteEventMessage, PortalKey: key, CreatePortal: true}
		s.login.QueueRemoteEvent(&simplevent.Message[string]{
			EventMeta:          meta.WithSender(bridgev2.EventSender{Sender: networkid.UserID(chat)}).WithTimestamp(time.Now()),
			ID:                 networkid.MessageID(random.String(16)),
			Data:               string(exerrors.Must(io.ReadAll(request.Body))),
			ConvertMessageFunc: toMatrix,
		})
		return
	}
	var room id.RoomID
	if portal := exerrors.Must(s.login.Bridge.GetExistingPortalByKey(request.Context(), key)); portal != nil {
		room = portal.MXID
	}
	s.lock.Lock()
	defer s.lock.Unlock()
	exerrors.PanicIfNotNil(json.NewEncoder(response).Encode(map[string]any{"room": room, "received": s.received[key.ID]}))
}

func main() {
	network := &session{received: map[networkid.PortalID][]string{}}
	program := mxmain.BridgeMain{Name: "pager", Version: "0.1.0", Connector: connector{network}}
	program.PostStart = func() {
		ctx := program.Log.WithContext(context.Background())
		owner := exerrors.Must(program.Bridge.GetUserByMXID(ctx, id.UserID(os.Getenv("PAGER_OWNER"))))
		exerrors.Must(owner.NewLogin(ctx, &database.UserLogin{ID: account}, nil))
		routes := http.NewServeMux()
		routes.Handle("/chats/{chat}", network)
		go func() { panic(http.ListenAndServe(os.Getenv("PAGER_ADDRESS"), routes)) }()
	}
	program.InitVersion("unknown", "unknown", "unknown")
	program.Run()
}
