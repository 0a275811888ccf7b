package link

import (
	"context"
	"log/slog"
	"time"
)

// mayLog limits the lines on one topic for one peer or remote host.
func (l *Links) mayLog(topic, who string) bool { return l.logLimit.Allow(topic+"\x00"+who, time.Now()) }

func (l *Links) warn(topic, who, message string, err error, attrs ...any) {
	if l.mayLog(topic, who) {
		l.c.Logger.Warn(message, append(attrs, "peer", who, "error", err.Error())...)
	}
}

func (l *Links) logUp(p *Peer) {
	if !p.confirmed.Load() && !l.mayLog("stranger up", remoteHost(p.conn)) {
		return // limit by host, since an unknown node can make up names
	}
	l.c.Logger.Info("peer linked", slog.String("peer", p.Name()),
		slog.Int("protocol", int(p.protocol)), slog.Bool("dialled", p.dialled))
}

func (l *Links) logDown(p *Peer) {
	if !p.confirmed.Load() && !l.mayLog("stranger down", remoteHost(p.conn)) {
		return
	}
	level := slog.LevelWarn
	switch p.closeErr.reason {
	case byShutdown, byNotMember, byReplaced, byPeer:
		level = slog.LevelInfo
	case byGarbage:
		if !l.mayLog("garbage", p.Name()) {
			return
		}
	}
	l.c.Logger.Log(context.Background(), level, "peer link down", slog.String("peer", p.Name()),
		slog.String("reason", string(p.closeErr.reason)), slog.String("error", p.closeErr.Error()))
}
