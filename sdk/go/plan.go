package basalt

import (
	"context"
	"time"
)

// maxFetchesPerJob keeps a batch of many new statements from waiting for a description of each.
const maxFetchesPerJob = 4

// A plan holds what the descriptions of a job's statements imply.
type plan struct {
	target
	effects
	// routedBy is the description that has provided the key, or should have.
	routedBy *description
}

// plan describes the statements of a job, bypassing the cache if refresh is set.
func (p *Pool) plan(ctx context.Context, j job, refresh bool) (plan, error) {
	result := plan{target: target{key: j.key}}
	isBegin := j.kind == begin || j.kind == beginReadOnly
	isReadOnly, isAtomic, fetches := len(j.statements) > 0, false, 0
	for _, st := range j.statements {
		if result.key.isKnown && (isBegin || !isReadOnly) {
			break
		}
		var d *description
		st, ok := st.resolve()
		if ok && len(st.sql) <= maxDescribedBytes && startsWith(st.sql, atomicCommands) {
			if d = p.descriptions.get(st.sql); (d == nil || refresh) && fetches < maxFetchesPerJob {
				fetches++
				var err error
				if d, err = p.describe(ctx, st.sql); err != nil {
					return plan{}, err
				}
			}
		}
		if d == nil {
			isReadOnly = false
			continue
		}
		if !result.key.isKnown {
			result.key, result.routedBy = d.key(st.args), d
		}
		isReadOnly, isAtomic = isReadOnly && d.IsReadOnly, j.kind == autocommit && d.isAtomic
	}
	result.allowsFollower = j.kind == beginReadOnly || j.kind == autocommit && isReadOnly
	result.effects = effects{commits: !isBegin && !isReadOnly, isAtomic: isBegin || isAtomic}
	return result, nil
}

// describe fetches the description of a statement and caches it.
func (p *Pool) describe(ctx context.Context, sql string) (*description, error) {
	d, err := p.fetchDescription(ctx, sql)
	if asPgError(err) != nil && !isUnreachable(err) && ctx.Err() == nil {
		// The text may have several statements, or be valid later. Otherwise its execution fails.
		d, err = &description{fetched: time.Now()}, nil
		d.isSuspect.Store(true)
	}
	if err == nil {
		p.descriptions.put(sql, d)
	}
	return d, err
}

// fetchDescription prepares a statement on any instance.
func (p *Pool) fetchDescription(ctx context.Context, sql string) (d *description, err error) {
	s := session{pool: p}
	defer s.release()
	_, err = s.run(ctx, job{kind: begin}, func() error {
		s.wire.metadata = ""
		prepared, err := s.conn.PgConn().Prepare(ctx, "", sql, nil)
		if err == nil {
			d = parseDescription(s.wire.metadata, prepared.ParamOIDs)
		}
		return err
	})
	return d, err
}
