package main

import "fmt"

const etcdTTL = 60

// etcd checks out a seat with a transaction that creates the seat's key, and checks it in by
// deleting the key.
//
// Each client starts at a different seat, so there is no contention. The key expires with the
// client's lease.
type etcd struct {
	rpc   *grpc
	key   string
	lease uint64
}

func dialEtcd(place Place) (Client, error) {
	rpc, err := dialGRPC(place)
	if err != nil {
		return nil, err
	}
	e := &etcd{rpc: rpc, key: fmt.Sprintf("cad/%d", place.Number%seats)}
	if place.Limit > 0 {
		return &limitedEtcd{etcd: e, place: place}, e.grant()
	}
	return e, e.grant()
}

func (e *etcd) Take(*User) (bool, error) {
	return e.transact(e.create(e.key, "ann@ws12"))
}

// create returns the parts of a transaction that create a key if it does not exist.
func (e *etcd) create(key, value string) []byte {
	put := append(bytesField(1, []byte(key)), bytesField(2, []byte(value))...)
	put = append(put, numberField(3, e.lease)...)
	return append(ifVersion(key, 0), bytesField(2, bytesField(2, put))...)
}

// remove returns the parts of a transaction that delete a key if it exists.
func remove(key string) []byte {
	return append(ifVersion(key, 1), bytesField(2, bytesField(3, bytesField(1, []byte(key))))...)
}

// ifVersion returns a condition of a transaction. A key that does not exist has version 0.
func ifVersion(key string, version uint64) []byte {
	return bytesField(1, append(bytesField(3, []byte(key)), numberField(4, version)...))
}

// transact runs a transaction, and returns whether its conditions were met.
func (e *etcd) transact(request []byte) (bool, error) {
	answer, err := e.rpc.call("/etcdserverpb.KV/Txn", request)
	return numberOf(answer, 2) == 1, err
}

func (e *etcd) Give() error {
	answer, err := e.rpc.call("/etcdserverpb.KV/DeleteRange", bytesField(1, []byte(e.key)))
	if err == nil && numberOf(answer, 2) != 1 {
		err = fmt.Errorf("the seat was lost")
	}
	return err
}

func (e *etcd) grant() error {
	answer, err := e.rpc.call("/etcdserverpb.Lease/LeaseGrant", numberField(1, etcdTTL))
	e.lease = numberOf(answer, 2)
	return err
}

// limitedEtcd also enforces a per-user limit. Each user has that many slots, and the transaction
// that creates the seat's key also creates the key of a free slot.
type limitedEtcd struct {
	*etcd
	place Place
	slot  string
}

func (e *limitedEtcd) Take(user *User) (taken bool, err error) {
	for slot := 0; slot < e.place.Limit && !taken && err == nil; slot++ {
		e.slot = fmt.Sprintf("cad/%s/%d", user.name(), slot)
		taken, err = e.transact(append(e.create(e.key, user.holder(e.place)), e.create(e.slot, "")...))
	}
	return taken, err
}

func (e *limitedEtcd) Give() error {
	held, err := e.transact(append(remove(e.key), remove(e.slot)...))
	if err == nil && !held {
		err = fmt.Errorf("the seat was lost")
	}
	return err
}
